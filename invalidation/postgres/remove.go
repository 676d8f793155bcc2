package postgres

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache"
	"golang.org/x/sync/errgroup"
)

const (
	// ackTimeout is how long the Follower waits for a Remove. Healthy peers
	// acknowledge within a millisecond or two. A peer that does not must not delay the
	// keys that changed in the meantime: the call continues in the background.
	ackTimeout = 250 * time.Millisecond

	// callTimeout ends such a call. It is more than the half second for which a killed peer delays
	// a Remove. With a second or more, a Remove in a busy cluster would wait to share its requests.
	callTimeout = 900 * time.Millisecond

	// repeatTimeout is for the repetition of a call that callTimeout has ended without a
	// [*peercache.PartialError]. A [peercache.Client] gets that error from a member after 2 seconds,
	// and may first have to find a member that answers. It is also for the calls that a handover repeats.
	repeatTimeout = 10 * time.Second

	// maxBatches limits the batches whose calls run at once. It is reached only beyond callTimeout.
	maxBatches = 8
)

// remove removes queued keys until ctx ends or a cache fails. It leaves the keys
// that are queued then: the next connection begins with a Clear.
//
// It returns nil only if q is closed, and all that q has ever held is removed and acknowledged.
func (f *Follower) remove(ctx context.Context, q *queue, visible func(context.Context, []uint32) error) error {
	// A call that some peers have not acknowledged is not tried again while the Follower runs, because
	// the cache goes on telling them until they acknowledge or are gone. But the cache does not say
	// when that has happened, and it ends with this process (TestHandoverRepeatsUnacknowledgedRemovals).
	unacknowledged := newQueue()
	var behind atomic.Bool
	batches, running := errgroup.WithContext(ctx)
	batches.SetLimit(1 + maxBatches)
	batches.Go(func() error {
		for last := false; !last; {
			select {
			case <-running.Done():
				return running.Err()
			case <-q.ready:
			case <-q.closed:
				last = true
			}
			changed := q.take()
			if len(changed.caches) == 0 {
				continue
			}
			if len(changed.xids) > 0 {
				if err := visible(running, changed.xids); err != nil {
					return err
				}
			}
			ended := make(chan struct{})
			batches.Go(func() error {
				defer close(ended)
				err := f.removeAll(running, changed.caches, unacknowledged, callTimeout)
				return f.withoutPartial(running, err, &behind)
			})
			select {
			case <-ended:
			case <-time.After(ackTimeout):
			}
		}
		return nil
	})
	if err := batches.Wait(); err != nil {
		return err // the Clear of the next connection makes up for it
	}
	// No later key waits for these calls, so they may take all the time that the handover has left.
	return f.removeAll(ctx, unacknowledged.take().caches, unacknowledged, repeatTimeout)
}

// withoutPartial returns the error of a batch, or nil for a [*peercache.PartialError]. It logs when
// peers begin and cease to be behind.
func (f *Follower) withoutPartial(ctx context.Context, err error, behind *atomic.Bool) error {
	partial := isPartial(err)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil && !partial:
		return err
	case behind.Swap(partial) == partial:
	case partial:
		f.log.Warn("some peers have not acknowledged yet that rows have changed", "err", err)
	default:
		f.log.Info("all peers acknowledge again that rows have changed")
	}
	return nil
}

func isPartial(err error) bool {
	_, ok := errors.AsType[*peercache.PartialError](err)
	return ok
}

// removeAll makes the calls for all caches at the same time. If the error is a
// [*peercache.PartialError], there is no other one, and unacknowledged has the removals that it is about.
func (f *Follower) removeAll(ctx context.Context, caches map[Cache]*removal, unacknowledged *queue, timeout time.Duration) error {
	var calls []func() error
	for c, r := range caches {
		if r.all {
			unacknowledged.forget(c) // this Clear covers it
		}
		for _, call := range f.callsFor(c, r) {
			calls = append(calls, func() error {
				err := f.withoutInvalidKey(c, callInTime(ctx, timeout, call))
				if isPartial(err) {
					unacknowledged.addRemoval(c, r)
				}
				return err
			})
		}
	}
	errs := make(chan error, len(calls))
	for _, call := range calls {
		go func() { errs <- call() }()
	}
	var partial error
	var others []error
	for range calls {
		err := <-errs
		if isPartial(err) {
			f.partialErrors.Add(1)
			partial = err
		} else {
			others = append(others, err)
		}
	}
	return cmp.Or(errors.Join(others...), partial)
}

// callInTime makes a call within timeout. If the cache will not finish it in the background, it
// makes the call again within repeatTimeout (TestSlowClientEndsNoConnection).
func callInTime(ctx context.Context, timeout time.Duration, call func(context.Context) error) error {
	first, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := call(first)
	if err == nil || isPartial(err) || first.Err() == nil || ctx.Err() != nil {
		return err
	}
	second, cancel := context.WithTimeout(ctx, repeatTimeout)
	defer cancel()
	return call(second)
}

// withoutInvalidKey returns the error of a call without the part that says that no key of the
// cache has a text. It logs that part, once for each cache: the mistake is in the trigger or the
// Table, so a new connection and its Clear would not mend it.
func (f *Follower) withoutInvalidKey(c Cache, err error) error {
	if !errors.Is(err, peercache.ErrInvalidKey) {
		return err
	}
	if _, again := f.warnedOfKeys.LoadOrStore(c, true); !again {
		f.log.Warn("a row names a key or prefix that no key of its cache can have, so old values may stay: "+
			"spell it as peercache.KeyText or peercache.KeyPrefix does", "err", err)
	}
	if partial, ok := errors.AsType[*peercache.PartialError](err); ok {
		return partial
	}
	return nil
}

// callsFor returns the calls of a cache that carry out a removal.
func (f *Follower) callsFor(c Cache, r *removal) (calls []func(context.Context) error) {
	if r.all {
		calls = append(calls, func(ctx context.Context) error {
			defer f.clears.Add(1)
			return c.Clear(ctx)
		})
	}
	if len(r.keys) > 0 {
		calls = append(calls, func(ctx context.Context) error {
			defer f.removes.Add(1)
			defer f.removedKeys.Add(int64(len(r.keys)))
			return c.Remove(ctx, slices.Collect(maps.Keys(r.keys))...)
		})
	}
	for prefix := range r.prefixes {
		calls = append(calls, func(ctx context.Context) error {
			defer f.removedPrefixes.Add(1)
			return c.(prefixRemover).RemovePrefix(ctx, prefix) // newFollower has checked the type
		})
	}
	return calls
}
