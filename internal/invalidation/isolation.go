package invalidation

import (
	"sync"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// A process that is cut off gets no invalidations, and its peers soon stop waiting for it. It cannot tell that from the
// death of all its peers. So if it has lost them all, without proof that they have ended, it stops trusting its memory:
// see [Fence.Doubts]. That lasts until it has synced with a peer again.
//
// It does not wait until gossip has dropped the peers, which takes a lone process minutes in a large cluster. It looks
// at when it last had contact with any of them.

const (
	// quietTime is how long a process may be without contact before it tries all its peers, once in each SyncInterval.
	// Gossip has a round trip twice a second, and a process without gossip syncs once a second.
	quietTime = 2 * time.Second

	// searches is how many of these attempts must fail. So a process notices within 7 seconds that it is cut off. They
	// are counted and not timed, because a process that was paused has had no chance to reach a peer.
	searches = 3

	// minLostPeers is how many peers a process must have lost. In a cluster of two, the death of one machine would
	// otherwise cost the other one its cache.
	minLostPeers = 2
)

// An isolation notices when its process is cut off from all peers.
type isolation struct {
	protocol *Protocol

	mu       sync.Mutex // guards the fields below
	syncedAt int64      // when a sync last succeeded, or clock.Past
	searched int        // calls of check in a row that found no contact

	// Valid while the fence says that the process is cut off.
	since   int64 // when the process noticed that
	contact int64 // its last contact before
}

// check is called once in each SyncInterval.
func (i *isolation) check() {
	p := i.protocol
	heardAt := p.peers.LastContact()
	i.mu.Lock()
	syncedAt := i.syncedAt
	contact, lost := max(syncedAt, heardAt), 0
	if i.protocol.fence.IsCutOff() {
		contact = i.contact // gossip alone does not end that, because the process has to catch up
	}
	i.mu.Unlock()
	// A non-member has no memory that a cut-off could make stale.
	if contact != clock.Past && clock.After(contact, quietTime) < clock.Now() && !p.isNonMember() {
		lost = len(p.peers.View().MayBeAlive(contact))
	}
	if lost < minLostPeers {
		i.end()
		return
	}
	i.mu.Lock()
	i.searched++
	begins := i.searched > searches && i.syncedAt == syncedAt && i.protocol.fence.setCutOff(true)
	if begins {
		i.since, i.contact = clock.Now(), contact
	}
	i.mu.Unlock()
	if begins {
		i.protocol.env.CutOff(lost)
	}
}

// isSearching reports whether the process has to try all its peers.
func (i *isolation) isSearching() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.searched > 0
}

// noteSync notes that this process has synced with a peer, which sends it invalidations from now on.
func (i *isolation) noteSync() {
	i.mu.Lock()
	i.syncedAt = clock.Now()
	i.mu.Unlock()
	i.end()
}

// end notes that the process is not cut off.
func (i *isolation) end() {
	i.mu.Lock()
	i.searched = 0
	ended, since := i.protocol.fence.setCutOff(false), i.since
	i.mu.Unlock()
	if ended {
		i.protocol.env.Reconnected(time.Duration(clock.Now() - since))
	}
}

// duration returns for how long the process has known that it is cut off, 0 if it is not.
func (i *isolation) duration() time.Duration {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !i.protocol.fence.IsCutOff() {
		return 0
	}
	return max(time.Duration(clock.Now()-i.since), 1)
}
