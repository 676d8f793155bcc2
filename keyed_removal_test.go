package peercache_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/clustertest"
)

func TestRemovalThatNoKeyCanMatchIsAnErrorAndIsSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := clustertest.NewCluster(t, 2), t.Context()
		typed := peercache.NewKeyed[string, int]("pages", nil, &peercache.Options{Node: c.Node(0)})
		plain := peercache.New[int]("pages", nil, &peercache.Options{Node: c.Node(1)}) // another version of the program
		for fix, remove := range map[string]func() error{
			"KeyText":   func() error { return typed.RemovePrefix(ctx, "tenant/7/") },
			"KeyPrefix": func() error { return typed.Cache().RemovePrefix(ctx, "tenant/") },
			"Keyed.Key": func() error { return typed.Cache().Remove(ctx, "welcome", "tenant/7/home") },
		} {
			if err := plain.Set(ctx, "tenant/7/home", 1, 0); err != nil {
				t.Fatal(err)
			}
			if err := remove(); !errors.Is(err, peercache.ErrInvalidKey) || !strings.Contains(err.Error(), fix) {
				t.Errorf("got %v, want an ErrInvalidKey that names %s", err, fix)
			}
			if _, err := plain.Get(ctx, "tenant/7/home"); !errors.Is(err, peercache.ErrNotFound) {
				t.Errorf("the other version: Get: %v, want the key removed", err)
			}
		}
		if err := errors.Join(
			typed.RemovePrefix(ctx, peercache.KeyText("tenant/7/")), typed.Remove(ctx, "tenant/7/home", ""), typed.Cache().Remove(ctx, "a%2Fb", "%"), typed.Clear(ctx),
		); err != nil {
			t.Errorf("removals that can match: %v", err)
		}
		typed.Close()
		if err := typed.RemovePrefix(ctx, "tenant/7/"); err != peercache.ErrClosed {
			t.Errorf("after Close: %v, want ErrClosed itself", err)
		}
	})
}
