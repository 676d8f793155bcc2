package peercache

import (
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// surroundings tell a node whether it is cut off from all its peers, and log that. They implement
// [invalidation.Surroundings].
type surroundings struct{ node *Node }

func (s surroundings) HeardAt() int64 {
	if g := s.node.gossiping(); g != nil {
		return g.HeardAt()
	}
	return clock.Past
}

func (s surroundings) Lost(lastContact int64) int {
	n := s.node
	if n.client.Load() != nil {
		return 0 // it serves nothing from memory
	}
	if g := n.gossiping(); g != nil {
		return g.MayBeAlive(lastContact - int64(splitTime))
	}
	return len(n.invalidations.Members()) + n.roster.silentSince(lastContact)
}

func (s surroundings) CutOff(lost int) {
	s.node.asMember(func() { // a logger may block
		s.node.logger.Warn("peercache: this process is cut off from all its peers, and misses their Removes: "+
			"it loads values again after 10 seconds, until it has a peer", "lost", lost,
			"fix", "repair the network; if the peers are gone for good, start another process")
	})
}

func (s surroundings) Reconnected(after time.Duration) {
	s.node.asMember(func() {
		s.node.logger.Info("peercache: this process is no longer cut off: values keep their TTL again", "after", after.Round(time.Second))
	})
}
