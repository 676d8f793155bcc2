//go:build unix

package postgres

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
)

// spares reports whether the proofs of a Follower with some tables spare one with other tables every Clear.
func spares(t *testing.T, predecessor, successor []Table) bool {
	t.Helper()
	u := Notifications(mustParse(t), successor, nil).unproven()
	previous := Notifications(mustParse(t), predecessor, nil)
	for _, p := range previous.proofs(previous.caches) {
		u.accept(p)
	}
	return len(u) == 0
}

func TestProofNamesTableAndCache(t *testing.T) {
	// of returns the tables of one cache.
	of := func(cache string, tables ...string) (all []Table) {
		c := &namedFake{name: cache}
		for _, name := range tables {
			all = append(all, Table{Name: name, Cache: c, Keys: byID})
		}
		return all
	}
	inSchema := func(schema string, tables []Table) []Table {
		tables[0].Schema = schema
		return tables
	}
	for name, c := range map[string]struct {
		predecessor, successor []Table
		want                   bool
	}{
		"same":                 {of("c", "a", "b"), of("c", "b", "a"), true},
		"fewer tables":         {of("c", "a", "b"), of("c", "b"), true},
		"a table twice":        {of("c", "a"), of("c", "a", "a"), true},
		"default schema":       {of("c", "a"), inSchema("public", of("c", "a")), true},
		"more tables":          {of("c", "a"), of("c", "a", "b"), false},
		"other schema":         {of("c", "a"), inSchema("shop", of("c", "a")), false},
		"other cache":          {of("c", "a"), of("d", "a"), false},
		"swapped":              {append(of("c", "a"), of("d", "b")...), append(of("c", "b"), of("d", "a")...), false},
		"other split of names": {of("b c", "a"), of("c", "a b"), false},
		"empty name":           {of("", "a"), of("", "a"), false},
		"two of one name":      {of("c", "a"), append(of("c", "a"), of("c", "a")...), false},
	} {
		if got := spares(t, c.predecessor, c.successor); got != c.want {
			t.Errorf("%s: the Clear is spared: %t, want %t", name, got, c.want)
		}
	}
}

func TestCachesThatShareNoRemovalsAreCleared(t *testing.T) {
	load := peercache.TTL(time.Hour, func(_ context.Context, id string) (string, error) { return id, nil })
	synctest.Test(t, func(t *testing.T) {
		check := func(claim string, predecessor, successor Cache, want bool) {
			t.Helper()
			tables := func(c Cache) []Table { return []Table{{Name: "users", Cache: c, Keys: byID}} }
			if got := spares(t, tables(predecessor), tables(successor)); got != want {
				t.Errorf("%s: the Clear is spared: %t, want %t", claim, got, want)
			}
		}
		local := peercache.New("users", load, nil)
		check("two caches without a node", local, peercache.New("users", load, nil), false)
		check("one cache without a node", local, local, true)

		cluster := cachetest.NewClusterWith(t, 4, func(_ int, o *peercache.NodeOptions) { o.Logger = slog.New(slog.DiscardHandler) })
		users := cachetest.Caches(cluster, "users", load, nil)
		check("two members", users[0], users[2], true)
		check("a cache without a node, and a member", local, users[0], false)
		check("a client, and a member", &namedFake{name: "users"}, users[0], true)

		cluster.Partition([]int{0, 1}, []int{2, 3})
		time.Sleep(time.Minute)
		if err := users[0].Remove(t.Context(), "a"); err != nil {
			t.Fatalf("Remove() on one side of a split = %v, want nil: the test proves nothing", err)
		}
		check("two sides of a split", users[0], users[2], false)

		cluster.Heal()
		cluster.Converge()
		if err := cluster.Node(0).Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		check("a node that has left, and a member", users[0], users[2], true)
	})
}
