package membership

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

func TestWordOfPeerCountsMoreThanOwnLook(t *testing.T) {
	unreachable := wire.StatusError(wire.Status_UNREACHABLE, "404")
	for name, c := range map[string]struct {
		peer, self error  // of probes
		boot       uint64 // that answers at this process's URL
		want       string // "" if all is well
	}{
		"both reach it":           {nil, nil, 0, ""},
		"only peers reach it":     {nil, errNoAnswer, 0, ""},
		"only itself reaches it":  {unreachable, nil, 0, "peers cannot reach this node"},
		"no process answers":      {errNoAnswer, errNoAnswer, 0, "cannot reach itself"},
		"peers are silent":        {errNoAnswer, nil, 0, "cannot reach any of its peers"},
		"peers are busy":          {wire.StatusError(wire.Status_BUSY, ""), nil, 0, ""},
		"another process answers": {errNoAnswer, nil, 7, "does not answer at its URL"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := withoutMemberlist(t, &fakeHost{probe: func(url string, _ State) (uint64, error) {
					if url == "http://127.0.0.2:8080" {
						return 1, c.peer
					}
					return c.boot, c.self
				}}, slog.DiscardHandler)
				if _, err := g.checkReachability(t.Context()); !errors.Is(err, ErrUnknown) {
					t.Errorf("look = %v before the process is active, want %v", err, ErrUnknown)
				}
				g.members.setState(Active)
				mustPut(t, g.members, Member{URL: "http://127.0.0.2:8080", Weight: 1, Boot: 1, State: Active}, "127.0.0.2:7946")
				message, err := g.checkReachability(t.Context())
				if (err != nil) != (c.want != "") || !strings.Contains(message, c.want) {
					t.Errorf("look = %q, %v, want %q", message, err, c.want)
				}
			})
		})
	}
}

func TestOwnNameIsAwaited(t *testing.T) {
	for name, c := range map[string]struct {
		failure error
		known   time.Duration // when the name is known
		took    time.Duration
	}{
		"known later":      {&net.DNSError{IsNotFound: true}, 3 * time.Second, 3 * time.Second},
		"never known":      {&net.DNSError{IsNotFound: true}, time.Hour, ownNameTimeout},
		"server is broken": {&net.DNSError{}, time.Hour, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				_, err := awaitName(t.Context(), "pod", func(context.Context, string) (netip.Addr, error) {
					if time.Since(start) < c.known {
						return netip.Addr{}, c.failure
					}
					return netip.Addr{}, nil
				}, slog.New(slog.DiscardHandler))
				if took := time.Since(start); took != c.took || (err == nil) != (c.known < time.Minute) {
					t.Errorf("awaitName returned %v after %v, want it after %v", err, took, c.took)
				}
			})
		})
	}
}
