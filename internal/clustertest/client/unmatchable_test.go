package client_test

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/clustertest"
)

// A fragileKey is a key whose parser panics for one text.
type fragileKey string

func (k fragileKey) MarshalText() ([]byte, error) { return []byte(k), nil }

func (k *fragileKey) UnmarshalText(text []byte) error {
	if *k = fragileKey(text); *k == "unexpected" {
		panic("no such key")
	}
	return nil
}

func TestMemberWarnsOfClientsRemovalThatNoKeyCanMatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log clustertest.Warnings
		s := newServiceWith(t, 1, nil, func(o *peercache.NodeOptions) { o.Secret, o.Logger = []byte(secret), slog.New(&log) })
		peercache.NewKeyed[fragileKey, int]("paths", nil, &peercache.Options{Node: s.Node(0)})
		client, ctx := s.dial(s.urls...), t.Context()
		want := func(warnings int, errs ...error) {
			t.Helper()
			for _, err := range errs {
				if err != nil {
					t.Fatal(err)
				}
			}
			if got := log.Count("a client removed", "cache=paths", "KeyText"); got != warnings {
				t.Errorf("the log has %q, want %d warnings of clients", log.Lines(), warnings)
			}
			time.Sleep(2 * time.Minute)
		}
		want(0, client.Remove(ctx, "paths", "a%2Fb"), client.RemovePrefix(ctx, "paths", "a%2F"), client.Clear(ctx, "paths"), client.Remove(ctx, "c", "a/b"))
		want(1, client.Remove(ctx, "paths", "a", "a/b"), client.Remove(ctx, "paths", "a/c"))
		want(2, client.RemovePrefix(ctx, "paths", "a/"))
		want(3, client.Remove(ctx, "paths", "unexpected"))
	})
}
