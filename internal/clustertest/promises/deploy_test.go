package promises_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
)

// Nodes join and leave at random, and all are used to the end: before others know of them, while they
// leave and after that. No fault happens. So every Set and Remove must reach all, and no Get may return
// a value from before one that had returned.
func TestNothingRemovedIsServedInRandomDeploys(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			d := &deploy{t: t, rng: rand.New(rand.NewPCG(seed, 0)), rows: make([]row, 12)}
			d.cluster = cachetest.NewCluster(t, 1+d.rng.IntN(4))
			if d.rng.IntN(3) == 0 {
				d.options.CopyTTL = -1
			}
			d.options.Replicas = d.rng.IntN(3)
			d.run()
		})
	})
}

type deploy struct {
	t       *testing.T
	rng     *rand.Rand // for the test's own goroutine
	cluster *cachetest.Cluster
	options peercache.Options
	users   sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	rows    []row
	partial int
	stopped bool
}

// A row is a value of the origin.
type row struct {
	version int
	floor   int  // the last version whose Set or Remove has returned nil
	busy    bool // it is being changed: of two Sets, the older value could arrive last
}

func (d *deploy) load(_ context.Context, key string) (int, time.Duration, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var i int
	_, err := fmt.Sscan(key, &i)
	return d.rows[i].version, time.Hour, err
}

func (d *deploy) run() {
	used := 0
	use := func() { // by new nodes
		caches := cachetest.Caches(d.cluster, "rows", d.load, &d.options)
		for ; used < len(caches); used++ {
			d.cluster.Delay(used, time.Duration(d.rng.IntN(5))*time.Millisecond)
			for user := range 3 {
				rng, node := rand.New(rand.NewPCG(d.rng.Uint64(), 0)), used
				d.users.Go(func() { d.use(rng, node, caches[node], user == 0) })
			}
		}
	}
	use()
	var leaving sync.WaitGroup
	members := d.cluster.Len()
	joined := make(map[int]time.Time)
	for range 6 {
		time.Sleep(time.Duration(d.rng.IntN(4000)) * time.Millisecond)
		if d.rng.IntN(2) == 0 || members < 2 {
			node := d.cluster.Add()
			joined[node] = time.Now()
			members++
			use()
			continue
		}
		node := d.cluster.Len() - members // the oldest
		members--
		if node > 0 {
			// Nodes that have left ask for the members once a second. If all that they know leave within that
			// time, they have lost the cluster, and their calls are rightly partial.
			time.Sleep(time.Until(joined[node+1].Add(2 * time.Second)))
		}
		leaving.Go(func() {
			if err := d.cluster.Node(node).Leave(d.t.Context()); err != nil {
				d.t.Errorf("Leave of node %d: %v", node, err)
			}
		})
	}
	leaving.Wait()
	time.Sleep(3 * time.Second)
	d.mu.Lock()
	d.stopped = true
	d.mu.Unlock()
	d.users.Wait()
	if d.partial > 0 {
		d.t.Errorf("%d Sets and Removes were partial, want none: all nodes can be reached", d.partial)
	}
}

// use gets and, if writes is set, changes rows at a node.
func (d *deploy) use(rng *rand.Rand, node int, cache *peercache.Cache[int], writes bool) {
	for {
		time.Sleep(time.Duration(rng.IntN(50)) * time.Millisecond)
		i := rng.IntN(len(d.rows))
		key := fmt.Sprint(i)
		d.mu.Lock()
		r := &d.rows[i]
		floor, stopped := r.floor, d.stopped
		change := writes && !r.busy && !stopped && rng.IntN(3) == 0
		if change {
			r.version++
			r.busy = true
		}
		version := r.version
		d.mu.Unlock()
		switch {
		case stopped:
			return
		case change:
			var err error
			if rng.IntN(3) == 0 {
				err = cache.Set(d.t.Context(), key, version, 0)
			} else {
				err = cache.Remove(d.t.Context(), key)
			}
			d.mu.Lock()
			r.busy = false
			switch {
			case err == nil:
				r.floor = version
			case errors.Is(err, peercache.ErrPartial):
				d.partial++
				d.t.Logf("node %d changes %s: %v", node, key, err)
			default:
				d.t.Errorf("node %d changes %s: %v", node, key, err)
			}
			d.mu.Unlock()
		default:
			got, err := cache.Get(d.t.Context(), key)
			if err != nil || got < floor {
				d.t.Errorf("node %d of %d gets %d, %v for %s, and change %d had reached all", node, d.cluster.Len(), got, err, key, floor)
			}
		}
	}
}
