package connection_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
)

// An uplink is the bandwidth that all requests of one process share.
type uplink struct {
	perByte time.Duration

	mu     sync.Mutex // guards the field below
	freeAt time.Time  // when the packets that are queued have been sent
}

// send waits until a packet has passed.
func (u *uplink) send(bytes int) {
	u.mu.Lock()
	wait := max(time.Until(u.freeAt), 0) + time.Duration(bytes)*u.perByte
	u.freeAt = time.Now().Add(wait)
	u.mu.Unlock()
	time.Sleep(wait)
}

type uplinkConn struct {
	net.Conn
	uplink *uplink
}

func (c uplinkConn) Write(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		size := min(len(b)-n, 4096)
		c.uplink.send(size)
		size, err = c.Conn.Write(b[n : n+size])
		n += size
	}
	return n, err
}

// newNarrowCluster starts n nodes, each of which sends its requests at so many Mbit/s.
func newNarrowCluster(t *testing.T, n, mbit int) *cachetest.Cluster {
	t.Cleanup(func() { time.Sleep(time.Second) }) // the last packets
	return cachetest.NewClusterWith(t, n, func(_ int, opts *peercache.NodeOptions) {
		dial, u := opts.Network.Dial, &uplink{perByte: 8 * time.Microsecond / time.Duration(mbit)}
		opts.Logger = clustertest.DiscardLogger()
		opts.Transport = &http.Transport{DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return uplinkConn{conn, u}, nil
		}}
	})
}

// keysOf returns n keys of a node.
func keysOf(c *cachetest.Cluster, cache *peercache.Cache[string], node, n int) (keys []string) {
	for i := 0; len(keys) < n; i++ {
		if key := fmt.Sprint("page-", i); cache.Owner(key) == c.Node(node).Self().URL {
			keys = append(keys, key)
		}
	}
	return keys
}

func TestEntriesArriveOverNarrowLink(t *testing.T) {
	for name, tt := range map[string]struct {
		nodes, mbit, entries, bytes int
		replicas                    int // if there are any, the owner dies, and does not leave
	}{
		"handoff to four peers": {nodes: 5, mbit: 10, entries: 400, bytes: 20_000},
		"handoff to ten peers":  {nodes: 11, mbit: 20, entries: 700, bytes: 20_000},
		"large replicas":        {nodes: 3, mbit: 20, entries: 4, bytes: 2 << 20, replicas: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newNarrowCluster(t, tt.nodes, tt.mbit)
				var loads atomic.Int32
				load := clustertest.Constant(&loads, strings.Repeat("x", tt.bytes), time.Hour)
				caches := cachetest.Caches(c, "pages", load, &peercache.Options{Replicas: tt.replicas})
				keys := keysOf(c, caches[0], 0, tt.entries)
				if _, err := caches[0].GetMany(t.Context(), keys); err != nil {
					t.Fatal(err)
				}
				if tt.replicas > 0 {
					time.Sleep(10 * time.Second)
					c.Kill(0)
				} else if err := c.Node(0).Leave(t.Context()); err != nil {
					t.Error(err)
				}
				c.Converge()
				loads.Store(0)
				if _, err := caches[1].GetMany(t.Context(), keys); err != nil {
					t.Fatal(err)
				}
				if n := loads.Load(); n != 0 {
					t.Errorf("%d of %d entries are loaded again, want none", n, len(keys))
				}
			})
		})
	}
}

func TestLargeSetsAtOnceAreStoredOverNarrowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newNarrowCluster(t, 4, 50)
		var loads atomic.Int32
		caches := cachetest.Caches(c, "pages", clustertest.Constant(&loads, "loaded", time.Hour), nil)
		var keys []string
		for owner := 1; owner <= 3; owner++ {
			keys = append(keys, keysOf(c, caches[0], owner, 2)...)
		}
		var wg sync.WaitGroup
		for _, key := range keys {
			wg.Go(func() {
				if err := caches[0].Set(t.Context(), key, strings.Repeat("x", 1<<20), time.Hour); err != nil {
					t.Errorf("Set(%s) = %v, want nil", key, err)
				}
			})
		}
		wg.Wait()
		if _, err := caches[1].GetMany(t.Context(), keys); err != nil {
			t.Fatal(err)
		}
		if n := loads.Load(); n != 0 {
			t.Errorf("%d of %d values were not stored, want all stored", n, len(keys))
		}
	})
}
