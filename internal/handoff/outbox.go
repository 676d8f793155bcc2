package handoff

import (
	"errors"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// One request holds a batch of entries. A peer gets one after the other.
	batchKeys  = 512
	batchBytes = 1 << 20

	// sendBytes is how many bytes per second go to one peer at most, so that Gets do not suffer:
	// half of a gigabit link (arbitrary).
	sendBytes = 64 << 20

	// sendKeys is how many keys may be queued for one peer. Entries are looked up when it is their
	// turn, so that only the keys take memory.
	sendKeys = 1 << 18

	// pushTimeout bounds one batch, in addition to the time for its bytes. A peer that does not
	// accept it is tried once more after pushRetry: it may be about to learn of the new ring.
	pushTimeout = time.Second
	pushRetry   = 250 * time.Millisecond
)

// An outbox sends entries to one peer.
type outbox struct {
	mover *Mover
	peer  string

	// Of the sending goroutine: the peer's clock in its last answer, 0 if unknown, and when that
	// came. And the peer's watermarks when it last refused entries.
	mark       uint64
	markAt     int64
	watermarks invalidation.VersionVector

	mu    sync.Mutex // guards the fields below
	queue []queued
	busy  bool
}

// A queued is an entry to be sent, if it still exists then.
type queued struct {
	cache Cache
	key   string
	why   Reason
}

// add queues an entry, unless the queue is full.
func (o *outbox) add(entry queued) {
	o.mu.Lock()
	if len(o.queue) >= sendKeys {
		o.mu.Unlock()
		return
	}
	o.queue = append(o.queue, entry)
	o.mover.queued.Add(1)
	start := !o.busy
	o.busy = true
	o.mu.Unlock()
	if start && !o.mover.cluster.Go(o.run) {
		o.drop()
	}
}

// run sends what is queued, batch by batch.
func (o *outbox) run() {
	for failed := false; ; {
		batch := o.next()
		if len(batch) == 0 {
			return
		}
		n, size, err := o.push(batch)
		if hasNoUse(err) {
			n, err = len(batch), nil // entries of caches that the peer has may follow
		}
		o.sent(n)
		pause := time.Duration(size) * time.Second / sendBytes
		switch {
		case err == nil:
			failed = false
		case failed || o.mover.cluster.Lifetime().Err() != nil:
			o.drop()
			return
		default:
			failed = true
			pause = pushRetry
		}
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-o.mover.cluster.Lifetime().Done():
		}
		timer.Stop()
	}
}

// hasNoUse reports whether a peer has refused entries because it has no such cache, or no room for their type.
func hasNoUse(err error) bool {
	refused, ok := errors.AsType[*wire.RefusedError](err)
	return ok && (refused.Status == wire.Status_OTHER_TYPE || refused.Status == wire.Status_UNKNOWN_CACHE)
}

// next returns the next entries of one cache. If there are none, the sending goroutine has to end.
func (o *outbox) next() []queued {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := 0
	for n < min(len(o.queue), batchKeys) && o.queue[n].cache == o.queue[0].cache {
		n++
	}
	o.busy = n > 0
	if n == 0 {
		o.queue = nil
		o.mover.notifyIdle()
	}
	return o.queue[:n:n]
}

// push sends the first entries of a batch, as many as fit into a request. It returns how many these
// are, and their size.
func (o *outbox) push(batch []queued) (n, size int, err error) {
	c := batch[0].cache
	// First the watermarks: later invalidations are in the versions of the entries.
	applied := o.mover.cluster.Protocol().WatermarksFor(o.watermarks).ToWire()
	if o.mark == 0 { // an empty push asks for the peer's clock
		if err := o.request(c, &wire.Push{Applied: applied}, pushTimeout, 0); err != nil {
			return 0, 0, err
		}
	}
	push := &wire.Push{Applied: applied}
	start := clock.Now()
	for ; n < len(batch) && size < batchBytes; n++ {
		if entry := c.Export(batch[n].key, batch[n].why); entry != nil {
			push.Entries = append(push.Entries, entry)
			size += len(entry.GetKey()) + len(entry.GetValue())
		}
	}
	if len(push.GetEntries()) == 0 {
		return n, 0, nil
	}
	if err = o.request(c, push, pushTimeout+transport.TransferTime(size), start); err != nil {
		return 0, 0, err
	}
	c.Delivered(push.GetEntries())
	o.mover.sent.Add(int64(len(push.GetEntries())))
	return n, size, nil
}

// request sends a push whose entries had their TTLs at a given time. The peer finds out by its own
// clock how long the push was on its way, which can be long if one of the two was paused.
func (o *outbox) request(c Cache, push *wire.Push, timeout time.Duration, at int64) error {
	push.Mark, push.MarkAgeMs = o.mark, uint64(max(at-o.markAt, 0)/int64(time.Millisecond))
	resp, err := c.Request(o.peer, &wire.Request{Op: &wire.Request_Push{Push: push}}, timeout)
	o.mark, o.markAt = resp.GetMark(), clock.Now() // 0 after an error: another process may answer next
	if refused := resp.GetSync(); refused != nil {
		o.watermarks, _ = invalidation.ParseHorizon(refused.GetApplied())
	}
	return err
}

// sent removes the first n entries from the queue.
func (o *outbox) sent(n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.queue[:n])
	o.queue = o.queue[n:]
	o.mover.queued.Add(-int64(n))
}

// drop empties the queue: the peer accepts nothing, or this process has left.
func (o *outbox) drop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mover.queued.Add(-int64(len(o.queue)))
	o.queue, o.busy = nil, false
	o.mover.notifyIdle()
}

func (o *outbox) isIdle() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.busy
}
