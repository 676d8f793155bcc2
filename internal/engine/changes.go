package engine

import (
	"hash/maphash"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
)

const (
	// maxChanges bounds each list of changes: 262,144 keys in 6 MiB, and 4,096 prefixes. A load reads two lists, which
	// takes some microseconds if they are full.
	maxChanges = 1 << 12

	// manyChanges is how many places a full list frees at once. A key or prefix that has so many is kept as one span.
	manyChanges = maxChanges / 16

	// peerSlack is how much later than this process another one may have applied an invalidation that returned nil.
	peerSlack = invalidation.AckTimeout
)

// changes are the times of recent invalidations, in a cache with an OriginLag. All methods work on nil, for a cache
// without one.
//
// An origin that lags may return the old value to a load that begins within the lag after an invalidation. So the
// result of that load is final: it expires at the end of the lag, and is never stale. The next load then has the
// change. With several invalidations the first end counts, so the times of all are kept. Tombstones have only the last,
// are pruned early, and do not exist without a node.
type changes struct {
	lag  time.Duration
	seed maphash.Seed

	// reached reports whether all invalidations of a process up to an ID are applied. It is nil in a cache without a node.
	reached func(invalidation.ID) bool

	keys     [shardCount]changeList[uint64] // by the hash of the key
	prefixes changeList[string]
}

// A changeList has changes in the order of their arrival.
type changeList[T comparable] struct {
	mu   sync.Mutex // guards the fields below; a leaf
	all  []change[T]
	lost *invalidation.Span // has all that did not fit: any key may have changed then; nil if there is none
}

type change[T comparable] struct {
	of   T
	when invalidation.Span
}

func newChanges(cfg *Config) *changes {
	if cfg.OriginLag <= 0 {
		return nil
	}
	return &changes{lag: cfg.OriginLag, seed: maphash.MakeSeed()}
}

// addKey notes that a key is invalidated now. It must come before the key's flights are superseded.
func (c *changes) addKey(key string) {
	if c != nil {
		c.addKeyAt(key, invalidation.Now())
	}
}

// addPrefix is addKey for all keys that begin with prefix.
func (c *changes) addPrefix(prefix string) {
	if c != nil {
		c.prefixes.add(strings.Clone(prefix), invalidation.Now(), c.forgetAt(clock.Now()))
	}
}

// addPast notes an invalidation that may have returned before it is applied to this store.
func (c *changes) addPast(i *invalidation.Invalidation) {
	if c == nil {
		return
	}
	if len(i.Keys) == 0 {
		c.prefixes.add(strings.Clone(i.Prefix), i.When, c.forgetAt(clock.Now()))
	}
	for _, key := range i.Keys {
		c.addKeyAt(key, i.When)
	}
}

func (c *changes) addKeyAt(key string, when invalidation.Span) {
	hash := maphash.String(c.seed, key)
	c.keys[hash%shardCount].add(hash, when, c.forgetAt(clock.Now()))
}

// forgetAt returns the time up to which changes no longer matter at a time.
func (c *changes) forgetAt(at int64) int64 { return at - int64(c.lag+peerSlack) }

// limitLoad sets until when the result of a load that begins now may be served. It reports whether there is a limit.
func (c *changes) limitLoad(f *flight) bool {
	if c == nil {
		return false
	}
	f.shard.mu.Lock()
	defer f.shard.mu.Unlock()
	at := clock.Now()
	lag := c.limit(f.key, at, 0)
	if lag != nil && c.followsGap(f.minVersion) {
		lag.until = at
	}
	f.limitTo(lag)
	f.doubtful = c.first(f.key, c.forgetAt(at), at) <= at-int64(c.lag)
	return f.lag != nil
}

// followsGap reports whether invalidations are missing here that precede those of a key. One of them may be of the same
// key, with a lag that ends at any moment. Its process would not notice, because a version names only the last one
// (TestLoadAfterGapIsNotKept).
func (c *changes) followsGap(version invalidation.VersionVector) bool {
	return slices.ContainsFunc(version, func(id invalidation.ID) bool {
		return id.Seq > 1 && !c.reached(invalidation.ID{Boot: id.Boot, Seq: id.Seq - 1})
	})
}

// limitTo sets the limit of a load and of its followers, which callers may join too
// (TestGetAfterLagJoinsNoWaitingLoad). The caller holds the shard's mutex.
func (f *flight) limitTo(lag *lagging) {
	f.lag = lag
	for _, follower := range f.followers {
		follower.limitTo(lag)
	}
}

// limitFetch sets until when callers may join a fetch that begins now. The owner's lag may end later than this
// process's, and its answer takes time.
func (c *changes) limitFetch(f *flight) {
	if c != nil {
		f.lag = c.limit(f.key, clock.Now(), peerSlack)
	}
}

func (c *changes) limit(key string, at int64, slack time.Duration) *lagging {
	first := c.first(key, at-int64(c.lag+slack), at)
	if first == clock.Never {
		return nil
	}
	return &lagging{began: at, until: max(clock.After(first, c.lag), at)}
}

// mayBeFinal reports whether an item from another process may have been loaded within the lag.
func (c *changes) mayBeFinal(key string, it *item, at int64) bool {
	return c != nil && c.first(key, c.forgetAt(it.expires)-1, at) != clock.Never
}

// first returns the earliest possible time of the key's changes that may be later than after, or clock.Never.
func (c *changes) first(key string, after, at int64) int64 {
	hash, forget := maphash.String(c.seed, key), c.forgetAt(at)
	return min(
		c.keys[hash%shardCount].first(func(h uint64) bool { return h == hash }, after, forget),
		c.prefixes.first(func(prefix string) bool { return strings.HasPrefix(key, prefix) }, after, forget))
}

// A lagging is the state of a flight that began within the lag after a change of its key.
type lagging struct {
	began int64
	until int64 // callers that come from then on need a later flight
}

// isOver reports whether the flight's result is too old for a caller that comes now. It works on nil.
func (l *lagging) isOver() bool { return l != nil && l.until <= clock.Now() }

// ingredients are the values that a loader has got from caches, as far as they may be old: only their first expiry counts.
//
// The lag of one invalidation ends at a slightly different time in each process. So a load just after the end here may
// get another key whose owner still has the old value. Such a load is doubtful, and its result must not outlive that
// value (TestPageOfOldUserIsNotKept). The zero value has none.
type ingredients struct{ expires atomic.Pointer[int64] }

// note notes an item that the loader of a call has got. It does nothing if c is nil.
func (c *call) note(it *item) {
	if c == nil || it.expires > clock.After(clock.Now(), peerSlack) {
		return
	}
	first, expires := &c.ingredients.expires, it.expires
	for {
		if old := first.Load(); old != nil && *old <= expires || first.CompareAndSwap(old, &expires) {
			return
		}
	}
}

// limit makes the result of a load expire with them, if the load is doubtful.
func (i *ingredients) limit(f *flight, it *item) {
	if expires := i.expires.Load(); expires != nil && f.doubtful {
		it.endAt(*expires)
	}
}

func (l *changeList[T]) add(of T, when invalidation.Span, forget int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forgetLocked(forget)
	if when.Latest <= forget {
		return
	}
	if len(l.all) == maxChanges {
		l.makeRoomLocked()
	}
	l.all = append(l.all, change[T]{of, when})
}

// makeRoomLocked joins the changes of each key or prefix that has many, so that it costs the others nothing. If there
// is none, the oldest changes are lost.
func (l *changeList[T]) makeRoomLocked() {
	counts := make(map[T]int)
	for _, c := range l.all {
		counts[c.of]++
	}
	joined := make(map[T]*invalidation.Span)
	l.all = slices.DeleteFunc(l.all, func(c change[T]) bool {
		if counts[c.of] < manyChanges {
			return false
		}
		joined[c.of] = c.when.Join(joined[c.of])
		return true
	})
	for of, when := range joined {
		l.all = append(l.all, change[T]{of, *when})
	}
	if len(joined) > 0 {
		return
	}
	for _, c := range l.all[:manyChanges] {
		l.lost = c.when.Join(l.lost)
	}
	l.all = l.all[manyChanges:]
}

func (l *changeList[T]) first(matches func(T) bool, after, forget int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forgetLocked(forget)
	first := int64(clock.Never)
	if l.lost != nil && l.lost.Latest > after {
		first = l.lost.Earliest
	}
	for _, c := range l.all {
		if c.when.Latest > after && c.when.Earliest < first && matches(c.of) {
			first = c.when.Earliest
		}
	}
	return first
}

func (l *changeList[T]) forgetLocked(upTo int64) {
	for len(l.all) > 0 && l.all[0].when.Latest <= upTo {
		l.all = l.all[1:]
	}
	if len(l.all) == 0 {
		l.all = nil
	}
	if l.lost != nil && l.lost.Latest <= upTo {
		l.lost = nil
	}
}
