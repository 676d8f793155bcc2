// Package groupcache has the API of github.com/golang/groupcache on top of peercache. A program whose getters need only
// the key makes two changes. It replaces the import:
//
//	import "github.com/peercache/peercache/compat/groupcache"
//
// And it gives each [Getter] a timeout of its own, because the caller's timeout no longer ends the getter.
//
// Before you deploy to several machines, see [HTTPPool].NodeOptions.
//
// # What the program gains
//
//   - Gossip, and deploys that keep the cache: see [HTTPPool.Node].
//   - Expiry: see [Expire].
//   - Removals: see [Group.Remove].
//   - Failover: see [the guarantees].
//
// # Differences
//
//   - Processes that use the original cannot share values with this package, because the original's protocol can neither
//     remove values nor authenticate peers.
//   - A getter that panics causes a [*peercache.PanicError].
//
// As in the original, a getter that fails in another process runs again in the process that asked, so that callers get
// the getter's original error. The exception is [peercache.ErrNotFound], which is sent between processes.
//
// [The migration guide] has the steps and the other differences.
//
// [The migration guide]: https://github.com/peercache/peercache/blob/main/docs/migrating/README.md#groupcache
// [the guarantees]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#gets-while-an-owner-hangs
package groupcache

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"regexp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache"
)

// Context is an alias of context.Context, for programs that still write groupcache.Context.
type Context = context.Context

// A Getter loads the value of a key.
type Getter interface {
	// Get passes the value of key to one of dest's Set methods. It is called concurrently for
	// different keys.
	//
	// Give Get a timeout of its own. Unlike in the original, ctx does not end with the caller's context, but only
	// after 24 hours. While a call hangs, every Get of its key waits for that call, in every process. So begin with:
	//
	//	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	//	defer cancel()
	//
	// Choose a time above your slowest load, and return an error when it ends: a partial value would be cached.
	//
	// If a call runs for a minute, the group logs a warning to the pool's NodeOptions.Logger, or else to
	// slog.Default(). Each group does so once a minute at most.
	//
	// If Get runs in the caller's process, ctx has the values of the caller's context.
	Get(ctx context.Context, key string, dest Sink) error
}

// A GetterFunc is a function that is a Getter.
type GetterFunc func(ctx context.Context, key string, dest Sink) error

// Get calls f.
func (f GetterFunc) Get(ctx context.Context, key string, dest Sink) error { return f(ctx, key, dest) }

// Longer keys are not stored. maxKey is lower than peercache's limit, and is the longest key that all of
// its releases accept.
const maxKey = 1024

// maxRemoved bounds Group.removed (arbitrary). If there are more keys, the peers drop the whole group.
const maxRemoved = 1024

// loadTimeout is as good as none: the original has none, and callers have their own contexts. Nor does a getter's
// context end when its callers have gone. That would cut slow getters short, and cache what they have read so far.
const loadTimeout = 24 * time.Hour

// A registry has the groups and the pool of a process. Tests have several, as if they were processes.
type registry struct {
	pool atomic.Pointer[HTTPPool]

	mu      sync.Mutex // guards the fields below
	groups  map[string]*Group
	onGroup func(*Group)
	onStart func()
}

var process registry

// NewGroup returns a [Group] that the processes of the pool share. Its name must be the same in all of them. A process
// holds cacheBytes of the group at most, and stores nothing if that is 0 or less. The limit counts what
// [peercache.Options].MaxBytes counts, including [local copies].
//
// The group shares nothing before the first call of [HTTPPool.Set] or [HTTPPool.Node]. So the order of
// NewGroup and NewHTTPPool does not matter. NewGroup panics if getter is nil or the name is taken.
//
// [local copies]: https://github.com/peercache/peercache/blob/main/docs/limits.md#local-copies
func NewGroup(name string, cacheBytes int64, getter Getter) *Group {
	return process.newGroup(name, cacheBytes, getter)
}

// GetGroup returns the group of that name, or nil if there is none.
func GetGroup(name string) *Group { return process.group(name) }

func (r *registry) group(name string) *Group {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.groups[name]
}

// RegisterNewGroupHook registers fn to be called with each group that NewGroup creates from now on. It panics if it is
// called twice.
func RegisterNewGroupHook(fn func(*Group)) {
	process.mu.Lock()
	defer process.mu.Unlock()
	if process.onGroup != nil {
		panic("groupcache: RegisterNewGroupHook was called twice")
	}
	process.onGroup = fn
}

// RegisterServerStart registers fn to be called when the first group is created. It panics if it is called twice.
func RegisterServerStart(fn func()) {
	process.mu.Lock()
	defer process.mu.Unlock()
	if process.onStart != nil {
		panic("groupcache: RegisterServerStart was called twice")
	}
	process.onStart = fn
}

func (r *registry) newGroup(name string, cacheBytes int64, getter Getter) *Group {
	if getter == nil {
		panic(fmt.Sprintf("groupcache: NewGroup(%q) needs a Getter", name))
	}
	if cacheBytes <= 0 {
		cacheBytes = -1 // 0 would be peercache's default
	}
	g := &Group{name: name, maxBytes: cacheBytes, getter: getter, registry: r}
	g.alone = g.newCache(nil)
	g.Stats = g.newStats()

	first, onStart, onGroup := r.add(g)
	if first && onStart != nil {
		onStart()
	}
	if onGroup != nil {
		onGroup(g)
	}
	return g
}

// add adds a group. It returns the hooks, because these may use the registry.
func (r *registry) add(g *Group) (first bool, onStart func(), onGroup func(*Group)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.groups[g.name] != nil {
		panic(fmt.Sprintf("groupcache: there is a group %q already", g.name))
	}
	first = r.groups == nil
	if first {
		r.groups = make(map[string]*Group)
	}
	r.groups[g.name] = g
	if p := r.pool.Load(); p != nil {
		g.share(p.node.Load())
	}
	return first, r.onStart, r.onGroup
}

// share makes all groups use a node.
func (r *registry) share(node *peercache.Node) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, g := range r.groups {
		g.share(node)
	}
}

// A Group is a cache of the values that one Getter loads. All its methods are safe for concurrent use.
type Group struct {
	Stats Stats // live figures, for reading

	name     string
	maxBytes int64
	getter   Getter
	registry *registry

	// alone has the values until the pool has a node. From then on it stores nothing, and only lets
	// callers share the loads that are repeated after a failure at another process.
	alone  *peercache.Cache[peercache.ByteView]
	shared atomic.Pointer[peercache.Cache[peercache.ByteView]]

	repeats atomic.Int64 // Gets that went to both

	warnedAt atomic.Pointer[time.Time] // of a slow getter; nil before the first warning

	// Keys that were removed before the pool had a node, for the peers; guarded by the registry's mutex.
	removed []string
}

func (g *Group) newCache(node *peercache.Node) *peercache.Cache[peercache.ByteView] {
	opts := &peercache.Options{
		Node:        node,
		MaxBytes:    g.maxBytes,
		MaxTTL:      math.MaxInt64, // as in the original, unless the getter calls Expire
		MaxLoads:    -1,
		LoadTimeout: loadTimeout,
	}
	if node != nil {
		// A load in alone may have begun before a Remove: later callers must not share it.
		opts.OnInvalidate = func(peercache.Invalidation) { _ = g.alone.Clear(context.Background()) }
	}
	return peercache.New(cacheName(g.name), g.load, opts)
}

// share makes the group use a node, if there is one and the group has none. The registry is locked.
func (g *Group) share(node *peercache.Node) {
	if node == nil || g.shared.Load() != nil {
		return
	}
	shared := g.newCache(node)
	// If keys were removed, the node has no peers yet. It tells them at the first contact.
	if len(g.removed) > maxRemoved {
		_ = shared.Clear(context.Background())
	} else {
		_ = shared.Remove(context.Background(), g.removed...) // Remove has returned the errors of bad keys
	}
	g.removed = nil
	g.shared.Store(shared)
	g.alone.Resize(-1)
}

var validName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// cacheName returns the name of a group's cache: groupcache allows any name, and peercache does not.
func cacheName(group string) string {
	if validName.MatchString(group) {
		return group
	}
	sum := sha256.Sum256([]byte(group))
	return "group-" + hex.EncodeToString(sum[:16])
}

// Name returns the name given to NewGroup.
func (g *Group) Name() string { return g.name }

// Get passes the value of a key to dest. If ctx ends first, Get returns its error. A nil ctx never ends.
func (g *Group) Get(ctx context.Context, key string, dest Sink) error {
	if dest == nil {
		return errors.New("groupcache: Get needs a Sink")
	}
	if ctx == nil {
		ctx = context.Background()
	}
	if key == "" || len(key) > maxKey {
		return g.getter.Get(ctx, key, dest)
	}
	v, err := g.get(ctx, key)
	if err != nil {
		return err
	}
	return dest.set(v)
}

func (g *Group) get(ctx context.Context, key string) (ByteView, error) {
	if p := g.registry.pool.Load(); p != nil && p.Context != nil {
		p.warnOfHeaders() // the fields may have been set after Set
		ctx = context.WithValue(ctx, localGet{}, true)
	}
	v, err := g.cache().Get(ctx, key)
	if err == nil {
		return ByteView{v.String()}, nil
	}
	if failed, ok := errors.AsType[*peercache.PeerError](err); ok && !errors.Is(failed, peercache.ErrNotFound) && ctx.Err() == nil {
		g.repeats.Add(1)
		v, err = g.alone.Get(ctx, key)
	}
	return ByteView{v.String()}, err
}

// cache returns the cache that has the group's values.
func (g *Group) cache() *peercache.Cache[peercache.ByteView] {
	if shared := g.shared.Load(); shared != nil {
		return shared
	}
	return g.alone
}

// localGet is the key of a value in the contexts of this process's own Gets.
type localGet struct{}

// load is the loader of both caches.
func (g *Group) load(ctx context.Context, key string) (peercache.ByteView, time.Duration, error) {
	if p := g.registry.pool.Load(); p != nil && p.Context != nil && ctx.Value(localGet{}) == nil {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, p.url, http.NoBody)
		if err != nil {
			return peercache.ByteView{}, 0, err
		}
		ctx = p.Context(r)
	}
	var v ByteView
	dest := &sink{fill: func(loaded ByteView) error { v = loaded; return nil }}
	warning := time.AfterFunc(slowGetter, g.warnOfSlowGetter)
	defer warning.Stop()
	if err := g.getter.Get(ctx, key, dest); err != nil {
		return peercache.ByteView{}, dest.ttl, err
	}
	return peercache.View(v.s), dest.ttl, nil
}

// slowGetter is how long a getter runs before the group warns of it, and the least time between two warnings (arbitrary).
const slowGetter = time.Minute

func (g *Group) warnOfSlowGetter() {
	now := time.Now()
	last := g.warnedAt.Load()
	if last != nil && now.Sub(*last) < slowGetter {
		return
	}
	if !g.warnedAt.CompareAndSwap(last, &now) {
		return // another call of the getter warns
	}
	logger := slog.Default()
	if p := g.registry.pool.Load(); p != nil {
		logger = p.logger()
	}
	logger.Warn("groupcache: a getter has run for a minute, and all Gets of its key wait for it. The caller's timeout does not end it: "+
		"give the getter a timeout of its own, with context.WithTimeout", "group", g.name)
}

// Remove is like [peercache.Cache.Remove]. If the pool has no peers yet, Remove returns nil, and the peers get the
// removal when they are set.
func (g *Group) Remove(ctx context.Context, keys ...string) error {
	g.registry.mu.Lock()
	if g.shared.Load() == nil && len(g.removed) <= maxRemoved {
		g.removed = append(g.removed, keys...)
	}
	g.registry.mu.Unlock()
	return g.cache().Remove(ctx, keys...)
}
