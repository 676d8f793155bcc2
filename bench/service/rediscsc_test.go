//go:build unix

package main

import (
	"sync"
	"testing"

	"github.com/peercache/peercache/bench/internal/daemon"
)

// leasingClients returns two clients of one Redis server, and their origin.
func leasingClients(t *testing.T) (a, b *cache, db *origin) {
	t.Helper()
	if daemon.Missing("redis-server") != nil {
		t.Skip("needs redis-server")
	}
	server, err := daemon.Redis(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Stop)
	db = newOrigin(t, 100)
	open := func(earlier ...string) *cache {
		c, err := openRedisCSC(t.Context(), job{Redis: server.Address, Processes: 2, Earlier: earlier, MaxBytes: 1 << 20}, db)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	return open(), open("first"), db
}

func TestCallersOfAllRedisClientsShareOneLoad(t *testing.T) {
	a, b, db := leasingClients(t)
	const rows = 20
	for row := range rows {
		var wg sync.WaitGroup
		for _, c := range []*cache{a, b, a, b, a, b} {
			wg.Go(func() {
				if u, _, err := c.get(t.Context(), keyOf(row)); err != nil || u.ID != idOf(row, 0) {
					t.Errorf("get of row %d = %v, %v", row, u, err)
				}
			})
		}
		wg.Wait()
	}
	if got := db.loads(); got != rows {
		t.Errorf("%d loads, want %d", got, rows)
	}
}

func TestLoadThatOverlapsRemovalIsNotStoredInRedis(t *testing.T) {
	a, b, db := leasingClients(t)
	for row := range 20 {
		var wg sync.WaitGroup
		before := db.loads()
		wg.Go(func() {
			if _, _, err := a.get(t.Context(), keyOf(row)); err != nil {
				t.Error(err)
				db.queries.Add(1) // ends the wait below
			}
		})
		for db.loads() == before { // a sleep would outlast the load
		}
		version := db.change(row)
		if err := b.remove(t.Context(), keyOf(row)); err != nil {
			t.Error(err)
		}
		wg.Wait()
		if u, _, err := b.get(t.Context(), keyOf(row)); err != nil || u.ID != idOf(row, version) {
			t.Fatalf("get of row %d = %v, %v, want version %d", row, u, err, version)
		}
	}
}

// Redis remembers for each row which clients hold it, and counts that against its limit.
func TestRedisEvictsNoRowThatAllClientsHold(t *testing.T) {
	if daemon.Missing("redis-server") != nil {
		t.Skip("needs redis-server")
	}
	j := job{Processes: 16, Rows: 8000, MaxBytes: 32 << 20}
	server, err := daemon.Redis(t.Context(), redisLimit(serverShare(j))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Stop)
	j.Redis = server.Address
	db := newOrigin(t, j.Rows)
	for range j.Processes {
		c, err := openRedisCSC(t.Context(), j, db)
		if err != nil {
			t.Fatal(err)
		}
		j.Earlier = append(j.Earlier, "a process")
		const callers = 50
		var wg sync.WaitGroup
		for first := range callers {
			wg.Go(func() {
				for row := first; row < j.Rows; row += callers {
					if _, _, err := c.get(t.Context(), keyOf(row)); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
	}
	if got := db.loads(); got != int64(j.Rows) {
		t.Errorf("%d loads, want %d", got, j.Rows)
	}
}

func TestMemoryOfRedisGoesToServerFirst(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		processes, rows int
		server, client  int64
	}{
		{4, 1 << 15, 56 * mib, 50 * mib},
		{16, 1 << 17, 320 * mib, 44 * mib},
		{4, 200_000, 256 * mib, 32 * mib},
	} {
		j := job{Processes: c.processes, Rows: c.rows, MaxBytes: 64 * mib}
		if server, client := serverShare(j), clientShare(j); server != c.server || client != c.client {
			t.Errorf("%d processes, %d rows: %d and %d bytes, want %d and %d", c.processes, c.rows, server, client, c.server, c.client)
		}
	}
}
