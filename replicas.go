package peercache

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// In a cache with replicas, the next owners of a key hold its entry too. They answer when the owner
// has failed (fetch.go), when it is slow (hedged requests), and when so many peers ask for the key
// that it burdens the owner (hot keys).

// replicate sends the entry of a key to the key's other holders. A stand-in is none of them, and sends
// it to all. replaced says that the entry replaces an older one.
//
// A load may leave no entry: the key was not found, or its value is not stored. Holders that may have a stale
// value hear of that too, or they would go on serving it.
func (e *engine) replicate(key string, replaced bool) {
	if e.node == nil {
		return
	}
	standsIn := e.isStandIn()
	if e.opts.Replicas == 0 && !standsIn {
		return
	}
	r := e.ring()
	holders := r.owners(e.hash(key), 1+e.opts.Replicas)
	standsIn = standsIn && !slices.Contains(holders, r.url)
	holders = slices.DeleteFunc(holders, func(peer string) bool { return r.isSelf(peer) || !e.node.healthy(peer) })
	outdates := e.opts.StaleFor > 0 && (replaced || standsIn)
	switch it, _, held := e.store.look(key); {
	case !held && !outdates:
		return
	case held && it.copied:
		return // this process has loaded it because no owner answered
	case standsIn:
		e.store.owe(key, len(holders))
	}
	for _, peer := range holders {
		e.node.mover().send(peer, queuedEntry{engine: e, key: key, outdates: outdates})
	}
}

const (
	// hedgeTick is how often running fetches are looked at.
	hedgeTick = 2500 * time.Microsecond

	// A fetch is hedged after twice the time within which hedgeQuantile of the cache's fetches are
	// answered, but not before hedgeFirst and at hedgeLast at the latest. Both are in ticks.
	hedgeQuantile = 0.95
	hedgeFirst    = 5 * time.Millisecond / hedgeTick
	hedgeLast     = 50 * time.Millisecond / hedgeTick

	// hedgeStep is by how many ticks a fetch that is not answered in time moves the quantile
	// (arbitrary: some two hundred slow ones move it from one end to the other).
	hedgeStep = 0.05

	// At most one fetch in hedgeShare is hedged: when an owner hangs, its replicas must not get
	// all of its load at once. Unused hedges are saved up, at most hedgeSaved (arbitrary).
	hedgeShare = 20
	hedgeSaved = 64

	// maxHedged bounds the fetches of one tick that are looked at (arbitrary: 1.6 million per
	// second).
	maxHedged = 1 << 12
)

// A hedger sends hedged requests: if a fetch takes unusually long, it asks the next owner of the
// key for the entry in its memory, and the first answer wins. The replica loads nothing. An owner
// that is slow because it loads has no replicas of the value yet, and the value must not be loaded
// twice.
//
// The idea, and the share of requests that are worth repeating, are from Dean and Barroso, The Tail
// at Scale (Communications of the ACM 56, 2013).
type hedger struct {
	engine *engine

	mu      sync.Mutex                    // guards the fields below
	buckets [hedgeLast + 1][]startedFetch // the fetches of the last ticks, by the tick modulo len(buckets)
	tick    int                           // counts the ticks
	usual   float64                       // ticks within which hedgeQuantile of the fetches are answered
	credit  int                           // hedgeShare of it pay for one hedge
	running bool                          // the timer is running
	timer   *time.Timer                   // nil before the first fetch
}

func newHedger(e *engine) *hedger { return &hedger{engine: e} }

// watch watches fetches that a peer was asked for. It does nothing if h is nil.
func (h *hedger) watch(peer string, flights ...*flight) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.credit = min(h.credit+len(flights), hedgeSaved*hedgeShare)
	bucket := h.bucketLocked(0)
	for _, f := range flights[:min(len(flights), maxHedged-len(*bucket))] {
		*bucket = append(*bucket, startedFetch{f, peer})
	}
	switch {
	case h.running:
	case h.timer == nil:
		h.timer = time.AfterFunc(hedgeTick, h.look)
	default:
		h.timer.Reset(hedgeTick)
	}
	h.running = true
}

// bucketLocked returns the fetches that began some ticks ago.
func (h *hedger) bucketLocked(ticks int) *[]startedFetch {
	return &h.buckets[(h.tick+len(h.buckets)-ticks)%len(h.buckets)]
}

// look looks at the fetches once per tick, while there are any.
func (h *hedger) look() {
	h.mu.Lock()
	h.tick++
	h.learnLocked()
	late := h.lateLocked()
	h.running = h.engine.node.lifetime().Err() == nil &&
		slices.ContainsFunc(h.buckets[:], func(b []startedFetch) bool { return len(b) > 0 })
	if h.running {
		h.timer.Reset(hedgeTick)
	}
	h.mu.Unlock()
	h.hedge(late)
}

// learnLocked adjusts usual by the fetches that began that many ticks ago: it grows if too many of
// them are still running, and shrinks otherwise.
func (h *hedger) learnLocked() {
	age := max(int(h.usual), 1)
	for _, f := range *h.bucketLocked(age) {
		if f.flight.isDone() {
			h.usual -= hedgeStep * (1 - hedgeQuantile)
		} else {
			h.usual += hedgeStep * hedgeQuantile
		}
	}
	h.usual = min(max(h.usual, float64(hedgeFirst)/2), float64(hedgeLast)/2)
}

// lateLocked forgets the fetches that began twice usual ticks ago or earlier. It returns those that
// are still running, as far as the credit allows.
func (h *hedger) lateLocked() (late []startedFetch) {
	for age := int(2 * h.usual); age < len(h.buckets); age++ {
		bucket := h.bucketLocked(age)
		for _, f := range *bucket {
			if h.credit >= hedgeShare && !f.flight.isDone() {
				h.credit -= hedgeShare
				late = append(late, f)
			}
		}
		clear(*bucket)
		*bucket = (*bucket)[:0]
	}
	return late
}

// hedge asks the next owner of each key for the entry in its memory.
func (h *hedger) hedge(late []startedFetch) {
	e := h.engine
	if len(late) == 0 || e.node.protocol().Bootstrapping() {
		return
	}
	r := e.ring()
	if r.client {
		return // an entry from memory cannot end its fetches: see store.unlisted
	}
	byHolder := make(map[string][]*flight)
	for _, f := range late {
		owners := r.owners(e.hash(f.flight.key), 1+e.opts.Replicas)
		i := slices.IndexFunc(owners, func(peer string) bool {
			return peer != f.owner && !r.isSelf(peer) && e.node.healthy(peer)
		})
		if i >= 0 {
			f.flight.shard.hedges.Add(1)
			byHolder[owners[i]] = append(byHolder[owners[i]], f.flight)
		}
	}
	if len(byHolder) > 0 {
		e.node.background(func() { e.peekAll(byHolder) })
	}
}

const (
	// hotRate is how many requests per second make a key hot: about a hundredth of what one
	// processor answers (arbitrary).
	hotRate = 1000

	// hotTime is how long a process takes a key for hot after the owner has said so.
	hotTime = 2 * time.Second

	// maxHot bounds the hot keys that a process knows (arbitrary: at hotRate they are more requests
	// than it sends).
	maxHot = 1 << 10
)

// A hotKeyMeter measures at the owner how often peers ask for keys. A key gets hot only if its cache
// keeps no copies or its TTL is short: otherwise each process asks once per CopyTTL. Keys that share
// a slot are measured together. A key that is taken for hot by mistake costs next to nothing, because
// its replicas hold it too.
type hotKeyMeter struct {
	slots [1 << 10]atomic.Uint64 // upper half: a second; lower half: the requests within it
}

// count counts a request for the key with this hash, and reports whether the key is hot.
func (m *hotKeyMeter) count(hash uint64) bool {
	slot := &m.slots[hash%uint64(len(m.slots))]
	second := uint64(uint32(clock.Now() / int64(time.Second)))
	for {
		old := slot.Load()
		next := old + 1
		if old>>32 != second {
			next = second<<32 | 1
		}
		if slot.CompareAndSwap(old, next) {
			return next&(1<<32-1) > hotRate
		}
	}
}

// hotKeys are the keys that owners have called hot in their answers.
type hotKeys struct {
	n     atomic.Int32 // len(until): 0 in most caches
	mu    sync.Mutex   // guards until
	until map[string]int64
}

func newHotKeys() *hotKeys { return &hotKeys{until: make(map[string]int64)} }

// learn notes that a key is hot. It does nothing if h is nil.
func (h *hotKeys) learn(key string) {
	if h == nil {
		return
	}
	at := clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, known := h.until[key]; !known && len(h.until) >= maxHot {
		maps.DeleteFunc(h.until, func(_ string, until int64) bool { return until <= at })
		if len(h.until) >= maxHot {
			return
		}
	}
	h.until[key] = clock.After(at, hotTime)
	h.n.Store(int32(len(h.until)))
}

// has reports whether a key was hot recently.
func (h *hotKeys) has(key string) bool {
	if h == nil || h.n.Load() == 0 {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	until, known := h.until[key]
	if !known {
		return false
	}
	if until > clock.Now() {
		return true
	}
	delete(h.until, key)
	h.n.Store(int32(len(h.until)))
	return false
}

// pickHolder returns the peer to ask for a key: its owner or, if the key is hot, one of its
// holders. Of two random holders it takes the one with fewer of this process's requests pending
// (Mitzenmacher, The Power of Two Choices in Randomized Load Balancing, 2001).
func (e *engine) pickHolder(f startedFetch) string {
	if !e.hot.has(f.flight.key) {
		return f.owner
	}
	r := e.ring()
	holders := slices.DeleteFunc(r.owners(e.hash(f.flight.key), 1+e.opts.Replicas), func(peer string) bool {
		return r.isSelf(peer) || !e.node.healthy(peer)
	})
	if len(holders) == 0 {
		return f.owner
	}
	rand.Shuffle(len(holders), func(i, j int) { holders[i], holders[j] = holders[j], holders[i] })
	if len(holders) > 1 && e.node.pending(holders[1]) < e.node.pending(holders[0]) {
		return holders[1]
	}
	return holders[0]
}

// During a deploy, the old and the new program may have different types of values in the same cache.
// Neither decodes the values of the other, but all processes go on sharing their memory:
//
//   - Each request about entries names the fingerprint of the type (package fingerprint). Invalidations do not,
//     and apply to the values of all types.
//   - The owner of a key keeps the values of another type in a guest: an engine that neither loads nor
//     decodes. On a miss the owner replies OTHER_TYPE.
//   - The asker then turns to the key's stand-in: of the processes with its own type, the first in the
//     key's order of owners. That order is the same in all processes, so that the key is loaded once.
//   - The stand-in sends the value to the key's owners, and keeps a copy.

const (
	// maxGuests bounds the guests of a cache. A deploy needs one, and a second one if it begins before
	// the last has finished. A member with a bug must not create thousands.
	maxGuests = 3

	// maxUsers bounds the processes that a guest knows: as many as a ring can have.
	maxUsers = 1 << 12

	// guestIdle is how long a guest is kept after its last user has gone. A leaving process may have
	// handed off entries that other processes of its type ask for later.
	guestIdle = time.Minute

	// unableTime is how long a process remembers that a peer has another type, from its last such answer
	// on. If the peer is replaced, gossip says so earlier, and SetPeers does not.
	unableTime = 30 * time.Second

	// noCacheTime is the same for a peer that has no such cache. It may have just started, and be about
	// to make it.
	noCacheTime = time.Second

	// standInTime is how long a process counts as a stand-in after it was asked to be one. It is longer
	// than most loads take.
	standInTime = time.Minute
)

// guests are the parts of a cache that hold values of other types than its own.
type guests struct {
	list atomic.Pointer[[]*engine] // nil in nearly all caches; replaced and never changed

	mu       sync.Mutex // guards the field below, and those of limits in the cache and its guests
	maxBytes int64      // of all together
}

func (gs *guests) all() []*engine {
	if list := gs.list.Load(); list != nil {
		return *list
	}
	return nil
}

// A guest is the part of an engine that only guests have.
type guest struct {
	host   *engine      // the cache that it belongs to
	wanted int64        // bytes for its entries, if the cache can give it so many; guarded by the host's guests.mu
	usedAt atomic.Int64 // when a peer last sent a request for it

	mu    sync.Mutex      // guards users
	users map[uint64]bool // the boot IDs of the processes that have sent requests
}

// variant returns the part of a cache that holds the values of a type, nil if there is none.
func (e *engine) variant(fingerprint uint64) *engine {
	if e.fingerprint == fingerprint {
		return e
	}
	for _, g := range e.guests.all() {
		if g.fingerprint == fingerprint {
			return g
		}
	}
	return nil
}

// admitGuest returns the guest for the values of a type, and makes it if there is room for one more.
// Otherwise it returns nil.
func (e *engine) admitGuest(fingerprint uint64) *engine {
	e.guests.mu.Lock()
	defer e.guests.mu.Unlock()
	if g := e.variant(fingerprint); g != nil || e.closed.Load() {
		return g
	}
	if len(e.guests.all()) >= maxGuests {
		e.dismissLocked(func(g *engine) bool { return g.guest.unusedFor(guestIdle) })
	}
	list := e.guests.all()
	if len(list) >= maxGuests {
		return nil
	}
	g := &engine{name: e.name, seed: e.seed, opts: e.opts, node: e.node, fingerprint: fingerprint}
	g.guest = &guest{host: e, users: make(map[uint64]bool)}
	g.guest.usedAt.Store(clock.Now())
	if g.opts.Replicas > 0 {
		g.meter = new(hotKeyMeter)
	}
	g.store = newStore(g.seed, g.opts, g.node)
	g.store.items.Resize(0, clock.Now()) // until makeRoom
	g.applyRecent()                      // before a peer can ask for an entry that is older
	list = append(slices.Clip(list), g)
	e.guests.list.Store(&list)
	g.applyRecent() // those that came meanwhile
	e.node.log().Info("peercache: a peer has another type of values: keeping them apart, as in each deploy that changes the type", "cache", e.name)
	return g
}

// applyRecent applies recent invalidations to a new store: entries that peers hand off may be older.
func (e *engine) applyRecent() {
	for _, i := range e.node.protocol().Recent(e.name) {
		e.store.apply(i)
	}
}

// dismissGuests drops the guests that no living process uses.
func (e *engine) dismissGuests(alive func(boot uint64) bool) {
	if len(e.guests.all()) == 0 {
		return
	}
	e.guests.mu.Lock()
	defer e.guests.mu.Unlock()
	e.dismissLocked(func(g *engine) bool { return !g.guest.hasUser(alive) && g.guest.unusedFor(guestIdle) })
}

func (e *engine) dismissLocked(unused func(g *engine) bool) {
	var stay []*engine
	for _, g := range e.guests.all() {
		if !unused(g) {
			stay = append(stay, g)
			continue
		}
		g.closed.Store(true)
		g.store.close()
	}
	if len(stay) < len(e.guests.all()) {
		e.guests.list.Store(&stay)
		e.limitLocked()
	}
}

func (g *guest) unusedFor(d time.Duration) bool {
	return clock.After(g.usedAt.Load(), d) <= clock.Now()
}

// use notes that a process has sent a request.
func (g *guest) use(boot uint64) {
	g.usedAt.Store(clock.Now())
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.users) < maxUsers {
		g.users[boot] = true
	}
}

// hasUser reports whether one of the processes that have sent requests is alive. It forgets the others.
func (g *guest) hasUser(alive func(boot uint64) bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for boot := range g.users {
		if !alive(boot) {
			delete(g.users, boot)
		}
	}
	return len(g.users) > 0
}

// The cache and its guests share MaxBytes. The limit of each guest grows with its entries, and the
// cache has the rest, at least half.

// resize changes MaxBytes.
func (e *engine) resize(maxBytes int64) {
	e.guests.mu.Lock()
	defer e.guests.mu.Unlock()
	e.guests.maxBytes = maxBytes
	e.limitLocked()
}

// limit returns MaxBytes.
func (gs *guests) limit() int64 {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	return gs.maxBytes
}

// makeRoom gives a guest room for entries of so many bytes.
func (e *engine) makeRoom(g *engine, bytes int64) {
	e.guests.mu.Lock()
	defer e.guests.mu.Unlock()
	if need := g.store.items.Bytes() + bytes; need > g.limit {
		g.guest.wanted = need + e.guests.maxBytes/32 // so that few requests change the limits (arbitrary)
		e.limitLocked()
	}
}

// limitLocked sets the limits of all stores. Those that shrink come first, so that all together never
// exceed MaxBytes.
func (e *engine) limitLocked() {
	for _, grows := range []bool{false, true} {
		set := func(x *engine, limit int64) {
			if limit != x.limit && limit > x.limit == grows {
				x.limit = limit
				x.store.items.Resize(limit, clock.Now())
			}
		}
		rest, all := e.guests.maxBytes, e.guests.all()
		for _, g := range all {
			limit := min(g.guest.wanted, e.guests.maxBytes/2/int64(len(all)))
			rest -= limit
			set(g, limit)
		}
		set(e, rest)
	}
}

// unablePeers are those that cannot load the keys of a cache: they have another type of values in it, or no such cache.
type unablePeers struct {
	mu    sync.Mutex       // guards until
	until map[string]int64 // by URL; by standingIn, until when this process counts as a stand-in
}

const standingIn = "" // no peer has this URL

// unableFor returns for how long the peer whose answer is an error counts as unable, 0 if it is
// none.
func unableFor(err error) time.Duration {
	refused, _ := errors.AsType[*wire.RefusedError](err)
	switch {
	case refused == nil:
		return 0
	case refused.Status == wire.Status_OTHER_TYPE:
		return unableTime
	case refused.Status == wire.Status_UNKNOWN_CACHE:
		return noCacheTime
	default:
		return 0
	}
}

func (s *unablePeers) add(peer string, d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.until == nil {
		s.until = make(map[string]int64)
	}
	s.until[peer] = clock.After(clock.Now(), d)
}

func (s *unablePeers) has(peer string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	until, known := s.until[peer]
	if known && until <= clock.Now() {
		delete(s.until, peer)
		return false
	}
	return known
}

func (s *unablePeers) remove(peer string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.until, peer)
}

// forgetUnable notes that another process may be at a URL.
func (n *Node) forgetUnable(url string) {
	for _, e := range n.engines() {
		e.unable.remove(url)
	}
}

// standIn notes that this process loads keys in place of their owners.
func (e *engine) standIn() { e.unable.add(standingIn, standInTime) }

// isStandIn reports whether it did so recently.
func (e *engine) isStandIn() bool { return e.unable.has(standingIn) }
