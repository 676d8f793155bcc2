package transport

import (
	"context"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestPostBreaksOffOnlyIfItWasSent(t *testing.T) {
	for name, c := range map[string]struct {
		serve   func()
		refuses bool
		want    bool
	}{
		"crash":   {serve: func() { panic(http.ErrAbortHandler) }, want: true}, //nolint:forbidigo // the server closes the connection
		"silence": {serve: func() { time.Sleep(5 * time.Second) }},
		"refused": {refuses: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				a := cluster.start("10.0.0.1:80", nil, nil)
				b := cluster.start("10.0.0.2:80", nil, func(http.Handler) http.Handler {
					return http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
						_, _ = io.Copy(io.Discard, r.Body)
						c.serve()
					})
				})
				if c.refuses {
					a.config.RoundTripper = &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
						return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
					}}
				}
				a.peer(b.url).postUntil.Store(1 << 62)
				q := a.ask(b, time.Minute, "k")
				time.Sleep(10 * time.Second)
				<-q.done
				if q.err == nil || q.BrokeOff != c.want {
					t.Errorf("the query ends with %v, and BrokeOff = %t, want an error and %t", q.err, q.BrokeOff, c.want)
				}
			})
		})
	}
}
