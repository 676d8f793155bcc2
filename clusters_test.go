package peercache_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/testtier"
)

// These tests run the recipe of example_clusters_test.go, and check what docs/clusters.md says of it.

const (
	usualRoundTrip   = 70 * time.Millisecond
	longestRoundTrip = 200 * time.Millisecond // as in the comment of Dial
)

func TestRegionStartsWhileAnotherIsDown(t *testing.T) {
	testtier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		db := new(versions)
		eu, asia, us := newRegion(t, db).start(usualRoundTrip), newRegion(t, db).start(usualRoundTrip), newRegion(t, db)
		fromEU := dialRegions(t, asia, us)
		time.Sleep(20 * time.Second)

		// The call fails, but reaches the clusters that run.
		eu.wantVersion("k", 0)
		asia.wantVersion("k", 0)
		db.write("k")
		if err := removeEverywhere(t.Context(), eu.cache(), fromEU, "k"); err == nil || !strings.Contains(err.Error(), "no client") {
			t.Errorf("Remove while a region is down = %v, want an error about its client", err)
		}
		eu.wantVersion("k", 1)
		asia.wantVersion("k", 1)

		us.start(usualRoundTrip)
		fromUS := dialRegions(t, eu, asia)
		time.Sleep(5 * time.Second)
		for from, remotes := range map[*region][]*remote{eu: fromEU, us: fromUS} {
			us.wantVersion("k", db.read("k"))
			version := db.write("k")
			if err := removeEverywhere(t.Context(), from.cache(), remotes, "k"); err != nil {
				t.Errorf("Remove when all regions run = %v, want nil", err)
			}
			for _, r := range []*region{eu, asia, us} {
				r.wantVersion("k", version)
			}
		}
	})
}

func TestCanceledRequestStillRemovesInOtherRegion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, eu, us, remotes := twoRegions(t, usualRoundTrip)
		us.wantVersion("k", 0)
		db.write("k")
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		began := time.Now()
		if err := removeEverywhere(ctx, eu.cache(), remotes, "k"); err != nil {
			t.Errorf("Remove = %v, want nil", err)
		}
		if took := time.Since(began); took != usualRoundTrip {
			t.Errorf("Remove takes %v, want one round trip of %v", took, usualRoundTrip)
		}
		us.wantVersion("k", 1)
	})
}

func TestRemovalThatFailsInCutBetweenRegionsIsLost(t *testing.T) {
	testtier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		db, eu, us, remotes := twoRegions(t, usualRoundTrip)
		keys := []string{"in flight", "repeated", "lost"} // the network may deliver the first request after the cut
		for _, key := range keys {
			eu.wantVersion(key, 0)
			us.wantVersion(key, 0)
		}
		us.cluster.Partition([]int{gateway})
		for _, key := range keys {
			db.write(key)
			began := time.Now()
			if err := removeEverywhere(t.Context(), eu.cache(), remotes, key); err == nil {
				t.Errorf("Remove(%q) in the cut = nil, want an error", key)
			}
			if took := time.Since(began); took > 10*time.Second {
				t.Errorf("Remove(%q) in the cut takes %v, want 10 s at most", key, took)
			}
			eu.wantVersion(key, 1)
		}
		us.cluster.Heal()

		if err := removeEverywhere(t.Context(), eu.cache(), remotes, "repeated"); err != nil {
			t.Errorf("Remove after the cut = %v, want nil", err)
		}
		us.wantVersion("repeated", 1)
		time.Sleep(regionTTL / 2)
		us.wantVersion("lost", 0)
		time.Sleep(regionTTL / 2)
		us.wantVersion("lost", 1)
	})
}

// All processes of the other region are replaced, while writers remove keys that its readers keep loading.
func TestDeployOfOtherRegionLeavesNoOldValue(t *testing.T) {
	testtier.Slow(t)
	for _, roundTrip := range []time.Duration{usualRoundTrip, longestRoundTrip} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			if roundTrip == usualRoundTrip {
				testtier.Extra(t)
			}
			synctest.Test(t, func(t *testing.T) {
				db, eu, us, remotes := twoRegions(t, roundTrip)
				var deployed atomic.Bool
				var writers sync.WaitGroup
				for i := range 4 {
					writers.Go(func() {
						for key := strconv.Itoa(i); !deployed.Load(); time.Sleep(time.Duration(20+i) * time.Millisecond) {
							version, began := db.write(key), time.Now()
							if err := removeEverywhere(t.Context(), eu.cache(), remotes, key); err != nil {
								t.Errorf("Remove = %v, want nil", err)
							}
							if took := time.Since(began); took > 10*roundTrip {
								t.Errorf("Remove takes %v, want a few round trips", took)
							}
							eu.wantVersion(key, version)
							us.wantVersion(key, version)
						}
					})
				}
				us.deploy()
				deployed.Store(true)
				writers.Wait()
				if got := us.connections.Load(); got < 2 {
					t.Errorf("the client has made %d connections: the test proves nothing", got)
				}
			})
		})
	}
}

func TestRegionThatIsTooFarAwayGetsNoClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, eu, _, remotes := twoRegions(t, 260*time.Millisecond)
		time.Sleep(20 * time.Second)
		if err := removeEverywhere(t.Context(), eu.cache(), remotes, "k"); err == nil || !strings.Contains(err.Error(), "no client") {
			t.Errorf("Remove = %v, want an error about the client", err)
		}
	})
}

// twoRegions starts two regions, and dials from the first to the second.
func twoRegions(t *testing.T, roundTrip time.Duration) (db *versions, eu, us *region, fromEU []*remote) {
	t.Helper()
	db = new(versions)
	eu, us = newRegion(t, db).start(roundTrip), newRegion(t, db).start(roundTrip)
	fromEU = dialRegions(t, us)
	time.Sleep(2 * time.Second)
	return db, eu, us, fromEU
}

// dialRegions does what a process does at its start. It does not wait.
func dialRegions(t *testing.T, regions ...*region) (remotes []*remote) {
	t.Helper()
	for _, to := range regions {
		r := &remote{url: "http://" + balancer}
		remotes = append(remotes, r)
		opts := &peercache.NodeOptions{Network: &peercache.Network{Dial: to.dialFromOutside}}
		var dialing sync.WaitGroup
		dialing.Go(func() { r.dial(t.Context(), opts) })
		t.Cleanup(func() {
			dialing.Wait()
			if client := r.client.Load(); client != nil {
				client.Close()
			}
		})
	}
	return remotes
}

// versions is a database in which the value of a key is the number of its writes.
type versions struct {
	mu   sync.Mutex // guards the field below
	rows map[string]int
}

func (v *versions) read(key string) int {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.rows[key]
}

func (v *versions) write(key string) int {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.rows == nil {
		v.rows = make(map[string]int)
	}
	v.rows[key]++
	return v.rows[key]
}

const (
	balancer  = "127.9.9.9:7947"
	regionTTL = 2 * time.Minute

	// gateway is the index of a node that has left. Other regions connect through its host, so its delay is their distance.
	gateway = 0
)

// A region is a cluster behind a load balancer. Other regions cannot reach its processes by their own addresses.
type region struct {
	t           *testing.T
	db          *versions
	cluster     *cachetest.Cluster
	caches      func(i int) *peercache.Cache[int]
	network     *peercache.Network // of the gateway
	connections atomic.Int64

	mu      sync.Mutex // guards the field below
	serving []int      // the nodes that the balancer uses, the oldest first
}

// newRegion returns a region that is down.
func newRegion(t *testing.T, db *versions) *region { return &region{t: t, db: db} }

// start starts three processes, at some distance from the other regions.
func (r *region) start(roundTrip time.Duration) *region {
	r.cluster = cachetest.NewClusterWith(r.t, 4, func(i int, opts *peercache.NodeOptions) {
		opts.Insecure = true
		opts.Logger = slog.New(slog.DiscardHandler)
		if i == gateway {
			r.network = opts.Network
		}
	})
	load := peercache.TTL(regionTTL, func(_ context.Context, key string) (int, error) { return r.db.read(key), nil })
	r.caches = cachetest.Each(r.cluster, func(node *peercache.Node) *peercache.Cache[int] {
		return peercache.New("users", load, &peercache.Options{Node: node})
	})
	r.leave(gateway)
	r.cluster.Converge()
	r.cluster.Delay(gateway, roundTrip/2)
	r.serve(1, 2, 3)
	return r
}

// deploy replaces the processes one by one.
func (r *region) deploy() {
	for _, old := range r.processes() {
		added := r.cluster.Add()
		<-r.cluster.Node(added).Ready()
		r.serve(append(r.processes()[1:], added)...)
		r.leave(old)
		r.cluster.Kill(old)
		time.Sleep(2 * time.Second)
	}
}

func (r *region) leave(i int) {
	if err := r.cluster.Node(i).Leave(r.t.Context()); err != nil {
		r.t.Errorf("Leave = %v, want nil", err)
	}
}

func (r *region) serve(nodes ...int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.serving = nodes
}

func (r *region) processes() []int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.serving)
}

// dialFromOutside connects to the oldest process, which is the next that a deploy stops.
func (r *region) dialFromOutside(ctx context.Context, network, addr string) (net.Conn, error) {
	if addr != balancer { // the packets are lost
		<-ctx.Done()
		return nil, ctx.Err()
	}
	nodes := r.processes()
	if len(nodes) == 0 {
		return nil, errors.New("connection refused")
	}
	r.connections.Add(1)
	return r.network.Dial(ctx, network, strings.TrimPrefix(r.cluster.Node(nodes[0]).Self().URL, "http://"))
}

// cache returns the cache of one process.
func (r *region) cache() *peercache.Cache[int] { return r.caches(r.processes()[0]) }

// wantVersion gets a key in each process, and so caches it.
func (r *region) wantVersion(key string, want int) {
	r.t.Helper()
	for _, i := range r.processes() {
		if got, err := r.caches(i).Get(r.t.Context(), key); got != want || err != nil {
			r.t.Errorf("Get(%q) in node %d = %d, %v, want %d", key, i, got, err, want)
		}
	}
}
