package transport

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func TestSilentPeerTimesOut(t *testing.T) {
	secrets := func(url string) *Secrets { return newTestSecrets(t, oldSecret, "", "c", url) }
	none := func(string) *Secrets { return nil }
	for name, c := range map[string]struct {
		secrets  func(url string) *Secrets
		hideConn bool
	}{
		"connection": {none, false}, "TLS": {secrets, false}, "unknown connection": {none, true}, "TLS, unknown connection": {secrets, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				cluster.hideConn = c.hideConn
				a := cluster.start("10.0.0.1:80", c.secrets("http://10.0.0.1:80"), nil)
				b := cluster.start("10.0.0.2:80", c.secrets("http://10.0.0.2:80"), nil)
				b.get = func(q *Get, r Reply) {
					if string(q.Keys[0]) != "silence" {
						fromMemory(q, r)
					}
				}
				a.ask(b, time.Minute, "k").wantValues(t)
				time.Sleep(time.Second)
				if q := a.ask(b, time.Minute, "silence"); !errors.Is(q.err, ErrSilent) || q.took() > silenceTimeout || q.took() < silenceTimeout-silenceCheckTime {
					t.Errorf("the query ended after %v with %v, want %v after %v", q.took(), q.err, ErrSilent, silenceTimeout)
				}
				if s := a.Stats(); s.Timeouts != 1 || a.Healthy(b.url) {
					t.Errorf("%d timeouts, healthy: %t, want one and false", s.Timeouts, a.Healthy(b.url))
				}
				a.ask(b, time.Minute, "k").wantValues(t)
				if !a.Healthy(b.url) {
					t.Error("the peer is not healthy after it has answered")
				}
			})
		})
	}
}

// The answers have arrived. The goroutine that reads them waits for a processor, and the timer that
// looks for silent peers does not.
func TestBusyProcessHasNoFalseTimeouts(t *testing.T) {
	for name, secret := range map[string]string{"connection": "", "TLS": oldSecret} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				start := func(addr string) *process {
					if secret == "" {
						return cluster.start(addr, nil, nil)
					}
					return cluster.start(addr, newTestSecrets(t, secret, "", "c", "http://"+addr), nil)
				}
				a, b := start("10.0.0.1:80"), start("10.0.0.2:80")
				b.get = fromMemory
				a.ask(b, time.Minute, "k").wantValues(t)
				cluster.busy.Store(int64(2 * silenceTimeout))
				for range 3 {
					a.ask(b, time.Minute, "k").wantValues(t)
				}
				cluster.busy.Store(0)
				b.get = afterLoad(time.Second)
				a.ask(b, time.Minute, "k").wantValues(t) // the deadline of the last doubt is gone
				if s := a.Stats(); s.Timeouts != 0 || s.Connections != 1 {
					t.Errorf("%d timeouts, %d connections, want none and the first one", s.Timeouts, s.Connections)
				}
			})
		})
	}
}

// Both processes are on a machine that has no time for them.
func TestStoppedProcessDoesNotTakePeerForSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t)
		a, b := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, nil)
		b.get = fromMemory
		a.ask(b, time.Minute, "k").wantValues(t)
		const pause = time.Second
		b.get = func(q *Get, r Reply) {
			time.Sleep(pause + silenceTimeout/2)
			fromMemory(q, r)
		}
		for c := range a.peer(b.url).connections {
			time.AfterFunc(silenceTimeout/4, func() { c.timer.Stop() })
			time.AfterFunc(silenceTimeout/4+pause, func() { c.timer.Reset(0) })
		}
		a.ask(b, time.Minute, "k").wantValues(t)
		if n := a.Stats().Timeouts; n != 0 {
			t.Errorf("%d timeouts, want none", n)
		}
	})
}

func TestQueryEndsAfterItsTimeout(t *testing.T) {
	for name, wrap := range map[string]func(http.Handler) http.Handler{"connection": nil, "POST": withoutUpgrades} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				a, b := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, wrap)
				b.get = afterLoad(time.Minute)
				q := a.ask(b, 2*time.Second, "k")
				if !errors.Is(q.err, ErrOverdue) || q.took() < 2*time.Second || q.took() > 2*time.Second+timeoutCheckInterval {
					t.Errorf("the query ended after %v with %v, want %v after 2s", q.took(), q.err, ErrOverdue)
				}
				if s := a.Stats(); s.Timeouts != 0 || !a.Healthy(b.url) {
					t.Errorf("%d timeouts, healthy: %t, want none and true: the peer was at work", s.Timeouts, a.Healthy(b.url))
				}
			})
		})
	}
}
