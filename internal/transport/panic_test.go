package transport

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache/internal/wire"
)

// A panickingTransport panics at each POST that is no upgrade. Without a RoundTripper it panics at upgrades too.
type panickingTransport struct{ http.RoundTripper }

func (t panickingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if t.RoundTripper == nil || r.Header.Get("Upgrade") == "" {
		panic("no token") //nolint:forbidigo // the subject of the test
	}
	return t.RoundTripper.RoundTrip(r)
}

func TestPanicOfRoundTripperFailsOnlyItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a, b := c.start("127.0.0.1:1", nil, nil), c.start("127.0.0.2:1", nil, withoutUpgrades)
		for _, roundTripper := range []panickingTransport{{}, {a.config.RoundTripper}} {
			a.config.RoundTripper = roundTripper
			if _, err := a.Call(t.Context(), b.url, new(wire.Request)); err == nil || !strings.Contains(err.Error(), "no token") {
				t.Errorf("got %v, want an error with the text of the panic", err)
			}
		}
	})
}
