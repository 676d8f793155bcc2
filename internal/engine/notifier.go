package engine

import (
	"sync"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/wire"
)

// maxUnnotifiedKeys bounds the keys and prefixes that wait for a slow OnInvalidate, to about as many as the log of
// invalidations holds. Beyond it, the callback is told once that all keys were dropped.
const maxUnnotifiedKeys = 64 * wire.MaxKeys

// minRemembered is how many of the latest invalidations notifyOnce remembers at least: as many as a peer queues for this process.
const minRemembered = 10_000

// A notifier tells the OnInvalidate of one cache which keys were dropped.
//
// The callback is the user's code: it may be slow, and it may read from the cache, which makes peers sync with this
// process. So it runs only after an invalidation counts as applied, and nothing waits for it but the caller or the
// acknowledgement of that invalidation (TestOnlyTheAcknowledgementWaitsForOnInvalidate).
type notifier struct {
	callback func(keys []string, prefix string) // nil if the cache has none
	start    func(f func())                     // runs f on a goroutine

	mu      sync.Mutex // guards the fields below
	queue   []droppedKeys
	keys    int  // in the queue, by wire.TotalWeight
	running bool // a goroutine works through the queue

	// told has the latest invalidations of notifyOnce, and toldBefore the ones before those. The channel is nil once the
	// callback has returned, and is closed then.
	told, toldBefore map[invalidation.ID]chan struct{}
}

// droppedKeys are the arguments of one call of the callback.
type droppedKeys struct {
	keys   []string
	prefix string
}

// notify calls the callback, and returns when it has.
func (n *notifier) notify(keys []string, prefix string) {
	if n.callback != nil {
		n.callback(keys, prefix)
	}
}

// notifyOnce is notify for an invalidation that may be delivered again. Then it only waits for the first call of the callback.
//
// A peer repeats a batch of invalidations whose acknowledgement is late. If each repetition called a slow callback for all of
// them again, the acknowledgement would never be in time (TestRepeatedInvalidationWaitsForItsFirstCallback).
func (n *notifier) notifyOnce(i *invalidation.Invalidation) {
	if n.callback == nil {
		return
	}
	n.mu.Lock()
	returned, isRepeated := n.told[i.ID]
	if !isRepeated {
		returned, isRepeated = n.toldBefore[i.ID]
	}
	if isRepeated {
		n.mu.Unlock()
		if returned != nil {
			<-returned
		}
		return
	}
	if n.told == nil || len(n.told) >= minRemembered {
		n.told, n.toldBefore = make(map[invalidation.ID]chan struct{}), n.told
	}
	told, returned := n.told, make(chan struct{})
	told[i.ID] = returned
	n.mu.Unlock()
	defer func() {
		n.mu.Lock()
		told[i.ID] = nil
		n.mu.Unlock()
		close(returned)
	}()
	n.callback(i.Keys, i.Prefix)
}

// notifyLater has the callback called on another goroutine, in the order of the calls. It does not wait, so its
// caller may hold locks.
func (n *notifier) notifyLater(keys []string, prefix string) {
	if n.callback == nil {
		return
	}
	n.mu.Lock()
	n.queue, n.keys = append(n.queue, droppedKeys{keys, prefix}), n.keys+wire.TotalWeight(keys, prefix)
	if n.keys > maxUnnotifiedKeys {
		n.queue, n.keys = []droppedKeys{{}}, 1
	}
	idle := !n.running
	n.running = true
	n.mu.Unlock()
	if idle {
		n.start(n.drain)
	}
}

// drain calls the callback until the queue is empty.
func (n *notifier) drain() {
	for batch := n.take(); len(batch) > 0; batch = n.take() {
		for _, dropped := range batch {
			n.callback(dropped.keys, dropped.prefix)
		}
	}
}

// take empties the queue and returns what it had. If that is nothing, drain has to end.
func (n *notifier) take() []droppedKeys {
	n.mu.Lock()
	defer n.mu.Unlock()
	batch := n.queue
	n.queue, n.keys, n.running = nil, 0, len(batch) > 0
	return batch
}
