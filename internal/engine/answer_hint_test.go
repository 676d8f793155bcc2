package engine

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A waitingReply is a recordedReply for a request that has to wait.
type waitingReply struct{ recordedReply }

func (r *waitingReply) Go(f func(context.Context, transport.Reply)) { go f(context.Background(), r) }

// If neither process has the invalidation, the loader may have read another key that it removes. The asker must not store that.
func TestLoadAfterMereHintIsAnsweredWithoutTTL(t *testing.T) {
	for name, hasArrived := range map[string]bool{"the asker has the invalidation": true, "both have only a hint": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				sim := newSimulation(0, sound)
				sim.cfg.Load = func(context.Context, []string) []Loaded { return []Loaded{{Value: store.Value{Bytes: "v"}}} }
				owner, asker := newProcess(sim, 0, 1), newProcess(sim, 1, 2)
				sim.processes = []*process{owner, asker}
				for _, p := range sim.processes {
					p.inv.BootstrapAlone()
					p.learn(only(0) | only(1))
					t.Cleanup(func() {
						sim.kill(p)
						p.work.Wait()
					})
				}
				id := invalidation.ID{Boot: 7, Seq: 1}
				if hasArrived {
					asker.inv.Apply(invalidation.NewInvalidation(id, "c", []string{"page", "user"}))
				}
				var r waitingReply
				owner.session(asker, nil).Get(&transport.Get{
					Cache: []byte("c"), Keys: [][]byte{[]byte("page")},
					MinVersions: []*wire.MinVersion{{Version: invalidation.VersionVector{id}.ToWire()}},
				}, &r)
				for sim.settle(); len(sim.bag) > 0; sim.settle() { // the owner syncs with the asker
					m := sim.bag[0]
					sim.bag = sim.bag[1:]
					sim.pass(m)
				}
				if len(r.answers) != 1 || r.answers[0].Value != "v" || (r.answers[0].TTL > 0) != hasArrived {
					t.Errorf("the answers are %+v and the response %v, want the value, with a TTL: %t", r.answers, r.response, hasArrived)
				}
			})
		})
	}
}
