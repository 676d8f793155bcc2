package postgres

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/peercache/peercache"
)

// ackTimeout is how long the Follower waits for a Remove. Healthy peers
// acknowledge within a millisecond or two. A peer that does not must not delay the
// keys that changed in the meantime: delivery of the Remove continues in the
// background.
const ackTimeout = 250 * time.Millisecond

// remove removes queued keys until ctx ends or a cache fails. It leaves the keys
// that are queued then: the next connection begins with a Clear.
func (f *Follower) remove(ctx context.Context, q *queue, visible func(context.Context, []uint32) error) error {
	behind := false
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-q.ready:
		}
		changed := q.take()
		if len(changed.xids) > 0 {
			if err := visible(ctx, changed.xids); err != nil {
				return err
			}
		}
		err := f.removeAll(ctx, changed.caches)
		_, isPartial := errors.AsType[*peercache.PartialError](err)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && !isPartial:
			return err // the Clear of the next connection makes up for it
		case isPartial && !behind:
			// Not tried again, because the cache goes on telling the peers until they
			// acknowledge or are gone.
			f.log.Warn("some peers have not acknowledged yet that rows have changed", "err", err)
		case behind && !isPartial && len(changed.caches) > 0:
			f.log.Info("all peers acknowledge again that rows have changed")
		}
		behind = isPartial
	}
}

// removeAll makes the calls for all caches at the same time. If the error is a
// [*peercache.PartialError], there is no other one.
func (f *Follower) removeAll(ctx context.Context, caches map[Cache]*removal) error {
	ctx, cancel := context.WithTimeout(ctx, ackTimeout)
	defer cancel()
	var calls []func() error
	for c, r := range caches {
		for _, call := range f.callsFor(ctx, c, r) {
			calls = append(calls, func() error { return f.withoutInvalidKey(c, call()) })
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
		if _, ok := errors.AsType[*peercache.PartialError](err); ok {
			f.partialErrors.Add(1)
			partial = err
		} else {
			others = append(others, err)
		}
	}
	return cmp.Or(errors.Join(others...), partial)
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
func (f *Follower) callsFor(ctx context.Context, c Cache, r *removal) (calls []func() error) {
	if r.all {
		calls = append(calls, func() error {
			defer f.clears.Add(1)
			return c.Clear(ctx)
		})
	}
	if len(r.keys) > 0 {
		calls = append(calls, func() error {
			defer f.removes.Add(1)
			defer f.removedKeys.Add(int64(len(r.keys)))
			return c.Remove(ctx, slices.Collect(maps.Keys(r.keys))...)
		})
	}
	for prefix := range r.prefixes {
		calls = append(calls, func() error {
			defer f.removedPrefixes.Add(1)
			return c.(prefixRemover).RemovePrefix(ctx, prefix) // newFollower has checked the type
		})
	}
	return calls
}
