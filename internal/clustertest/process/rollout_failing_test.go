package process_test

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/peercache/peercache/internal/clustertest/process/node"
	"github.com/peercache/peercache/internal/releasetest"
	"github.com/peercache/peercache/internal/testtier"
)

// releaseWithTurns is the only release in which the callers of a failing key take turns. Its owners tell them to with the verdict
// KEEPS_FAILING, which this code neither sends nor reads.
const releaseWithTurns = "v0.6.0"

// The functions of a popular key keep failing, each with an error of its own. No caller hangs, and none gets an error other than its
// own or ErrOverloaded. When the origin is up again, the key is cached.
func TestCallersOfFailingKeyGetTheirOwnErrorsBesideRelease(t *testing.T) {
	testtier.Processes(t)
	testtier.Slow(t)
	const firstWithGetOrLoad = "v0.5.0"
	releases := releasetest.From(t, firstWithGetOrLoad)
	for _, release := range testtier.FullOr(releases, releases[len(releases)-1:]) {
		t.Run(release, func(t *testing.T) {
			// Without a secret, so that the processes can watch their answers for KEEPS_FAILING.
			setUp := rollout{program: buildReleased(t, release)}
			for name, o := range outages {
				t.Run(name, func(t *testing.T) {
					t.Parallel()
					repeatAfterStalls(t, setUp, func(r *rollout) error { return o.run(r, release) })
				})
			}
		})
	}
}

// An outage is a cluster, and the callers of a key whose origin is down for a second. The first process owns the key.
type outage struct {
	versions []version
	pauses   []time.Duration // between two callers, for each process

	// reachesVerdict says that an owner of releaseWithTurns must send KEEPS_FAILING. That takes a lease whose functions have all run
	// in that release: this code does not tell failures from other results that are not shared.
	reachesVerdict bool
}

// The pauses between the callers in a process. A function takes functionTime, so frequent callers overlap.
const (
	functionTime = 40 * time.Millisecond

	never  = 0
	often  = 20 * time.Millisecond
	seldom = 330 * time.Millisecond // two leases fit in between
)

var outages = map[string]outage{
	"old owner, new callers": {versions: []version{released, current, current}, pauses: []time.Duration{never, often, often}},
	"new owner, old callers": {versions: []version{current, released, released}, pauses: []time.Duration{never, often, often}},
	"old owner, both kinds":  {versions: []version{released, released, current}, pauses: []time.Duration{often, often, often}},
	"new owner, both kinds":  {versions: []version{current, released, current}, pauses: []time.Duration{often, often, often}},

	// The only peer is a current process, so that process gets the verdict.
	"old owner tells new callers to take turns": {
		versions: []version{released, current}, pauses: []time.Duration{often, seldom}, reachesVerdict: true,
	},
	// Old callers that take turns meet a lease in which a current process has failed.
	"old callers take turns beside new ones": {
		versions: []version{released, released, current}, pauses: []time.Duration{often, often, seldom}, reachesVerdict: true,
	},
}

func (o outage) run(r *rollout, release string) error {
	if err := r.startWithoutLoader(o.versions...); err != nil {
		return err
	}
	owner := r.members[0]
	owners, err := r.owners(node.NoLoader, r.newKeys())
	if err != nil {
		return err
	}
	// Whether a caller comes in time for the verdict is a matter of chance, so further keys may be needed.
	const mostKeys = 20
	tried := 0
	for key, p := range owners {
		if p != owner || tried == mostKeys {
			continue
		}
		tried++
		if err := o.failAndRecover(r, key); err != nil {
			return err
		}
		if !o.reachesVerdict || release != releaseWithTurns || owner.last.KeepsFailing > 0 {
			return nil
		}
	}
	return fmt.Errorf("%s has sent KEEPS_FAILING for none of %d keys: the test proves nothing", owner, tried)
}

// failAndRecover lets callers ask for a key while its origin is down, and for a while afterwards. Then the key must be cached.
func (o outage) failAndRecover(r *rollout, key string) error {
	const down, up = time.Second, 700 * time.Millisecond
	keys := []string{key}
	var streams errgroup.Group
	for i, pause := range o.pauses {
		if pause == never {
			continue
		}
		streams.Go(func() error {
			_, err := r.members[i].call(node.Request{
				Op: node.Stream, Cache: node.NoLoader, Keys: keys, Delay: functionTime,
				Pause: pause, WhileDown: int(down / pause), WhileUp: int(up / pause),
			})
			return err
		})
	}
	if err := streams.Wait(); err != nil {
		return err
	}
	// A Get has no function to run, so it finds only what the callers have left.
	if _, err := r.askAll(node.Request{Op: node.Get, Cache: node.NoLoader, Keys: keys}); err != nil {
		return fmt.Errorf("the key is not cached after the outage: %w", err)
	}
	return nil
}
