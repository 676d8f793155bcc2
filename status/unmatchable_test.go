package status_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/status"
)

// Status 202 would promise that the old values go once the process answers.
func TestRemovalThatCannotMatchIsAnErrorWhileProcessHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cachetest.NewRegistryCluster(t, 2, nil)
		cachetest.CachesKeyed[string, string](c, "pages", nil, nil)
		c.Pause(1)
		h := status.Handler(c.Node(0), &status.Options{Actions: true})
		for _, field := range []string{"key", "prefix"} {
			w := post(t, h, url.Values{"cache": {"pages"}, field: {"tenant/7/"}})
			if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "invalid key") {
				t.Errorf("%s: status %d, want 400 for an invalid key: %s", field, w.Code, w.Body)
			}
		}
	})
}
