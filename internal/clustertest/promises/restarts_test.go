package promises_test

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clustertest"
)

// age gives the cluster a past before the trial's readers, writers and faults begin. Each process that has ever
// written leaves its boot ID in the logs and tombstones of its peers. The restarts take a few minutes, so that the peers
// have pruned the oldest tombstones and still have the newest.
func (s *trial) age() {
	if s.restarts == 0 {
		return
	}
	// In half of the trials one process lives through all restarts. The others know the past only from their peers.
	var oldest *process
	if s.rng.IntN(2) == 0 || s.hasBrokenLoader {
		oldest = s.all()[0]
	}
	for range s.restarts {
		s.restart(func(p *process) bool { return p == oldest })
		s.cluster.Converge()
		time.Sleep(upTo(s.rng, 8*time.Second))
	}
}

// restart starts a process, which writes. Then a random process that need not stay writes too, and ends.
func (s *trial) restart(stays func(*process) bool) {
	rows := s.newQuietRows(1)
	s.note(fmt.Sprintf("node %d joins", s.cluster.Add()), nil, nil)
	newcomer := s.grow()
	s.write(newcomer.cache(), rows[0], s.rng.IntN(2) == 0)

	// Only processes without readers and writers can exit: a call must not outlive its process.
	p := oneOf(s.rng, slices.DeleteFunc(s.living(), func(p *process) bool { return p.used.Load() || stays(p) })...)
	s.write(p.cache(), pick(s.rng, s.rows), s.rng.IntN(2) == 0)
	if p == newcomer && s.discovery == clustertest.Registry {
		// If it ended before all lists have it, the writes of the next newcomer could fail: see promise 8 in docs/guarantees.md.
		s.cluster.Converge()
	}
	if s.isFaulty() && s.rng.IntN(4) == 0 {
		s.kill(p)
	} else {
		<-s.leaveCluster(p)
	}
	s.exit(p)
}

// exit stops a process that has left or was killed, so that it costs no more time. The trial forgets it.
func (s *trial) exit(p *process) {
	s.note(fmt.Sprintf("node %d exits", p.index), []*process{p}, func(p *plight) { p.exited = true })
	s.cluster.Kill(p.index)
	p.cache().close(s.history)
	ended, cancel := context.WithCancel(s.t.Context())
	cancel()
	_ = p.node.Leave(ended) // the error says that no peer was told
	s.mu.Lock()
	defer s.mu.Unlock()
	s.processes = slices.DeleteFunc(s.processes, func(other *process) bool { return other == p })
}
