package promises_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/peercache/peercache"
)

// In a trial with shared limits each process has a second cache, the neighbour. It is flooded with misses, and has the same Limiter as
// the cache that the trial checks.

// sharedLoads is the limit of that Limiter: one more than a cache with few loads can use alone.
const sharedLoads = fewLoads + 1

func (s *trial) openNeighbour(p *process) {
	p.limiter = peercache.NewLimiter(sharedLoads)
	p.neighbour = peercache.New("neighbour", func(_ context.Context, key string) (string, time.Duration, error) {
		s.countSharedLoader(p, 1)
		defer s.countSharedLoader(p, -1)
		time.Sleep(s.work / 2)
		return key, s.pace, nil
	}, &peercache.Options{Node: p.node, Limiter: p.limiter, LoadTimeout: s.options.LoadTimeout})
}

// countSharedLoader notes that a loader of any cache of a process begins or ends, and checks the Limiter.
func (s *trial) countSharedLoader(p *process, n int) {
	if running := int(p.loaders.Add(int64(n))); s.sharesLimits && running > sharedLoads+s.levels() {
		s.errorf("node %d runs %d loaders of all caches at once, want at most %d", p.index, running, sharedLoads+s.levels())
	}
}

func (s *trial) floodNeighbour(rng *rand.Rand, c *cache) {
	ctx, cancel := s.context(rng, 6)
	defer cancel()
	keys := make([]string, 2*sharedLoads)
	for i := range keys {
		keys[i] = strconv.Itoa(rng.IntN(100))
	}
	s.readNeighbour(ctx, c.process, keys...)
}

func (s *trial) readNeighbour(ctx context.Context, p *process, keys ...string) {
	values, err := p.neighbour.GetMany(ctx, keys)
	for _, key := range keys {
		if v, ok := values[key]; v != key && (ok || ctx.Err() == nil && !errors.Is(err, peercache.ErrOverloaded)) {
			s.errorf("node %d: the neighbour has %q for %s: %v", p.index, v, key, err)
		}
	}
}
