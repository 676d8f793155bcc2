package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"time"

	"github.com/peercache/peercache/status"
)

// This file has the rows of the tables, and their calls.

// A method is a row of a table, for each of its setups.
type method[V any] struct {
	name   string
	call   func(*trial[V]) error
	before func(*trial[V]) // optional, and not measured
	setups []string        // nil means all
	pace   pace
	grows  scaling
	timed  bool // the table of wall times has it too
}

// A scaling says which costs of a call may grow with the dimension. The tables divide these costs by the size.
type scaling struct{ cpu, bytes bool }

// methods returns the rows of a dimension, in the order in which they run. The parent makes no calls, so any V serves it.
//
// A method is left out where the dimension cannot reach it, as Name and Owner everywhere. To save fills of millions of
// entries, GetOrLoad runs only with large values, and each full cache is emptied by just one of Resize, Clear and Close.
// Slow rows are left out of a setup if another setup does all their work too.
func methods[V any](dimension string) []method[V] {
	type t = trial[V]
	both, scan := scaling{cpu: true, bytes: true}, scaling{cpu: true}
	local, cluster := []string{alone}, []string{withPeer, withReplica}
	replicated := []string{withReplica}
	switch dimension {
	case byEntries:
		return []method[V]{
			{name: "Get-hit", call: (*t).hit},
			{name: "Peek", call: (*t).peek, setups: local},
			{name: "Lookup", call: (*t).lookup},
			{name: "Verify", call: (*t).verify},
			{name: "Stats", call: (*t).stats},
			{name: "status-page", call: (*t).statusPage, before: (*t).openPage, setups: replicated, pace: once},
			{name: "Keys", call: (*t).keys, setups: []string{alone, withReplica}, pace: once, grows: both},
			{name: "RemovePrefix", call: (*t).removePrefixAndScan, pace: once, grows: scan},
			{name: "Get-miss", call: (*t).miss},
			{name: "Set", call: (*t).set},
			{name: "Remove", call: (*t).remove},
			{name: "Remove-concurrent", call: (*t).remove, pace: concurrent, timed: true},
			{name: "RemovePrefix-steady", call: (*t).removePrefix, setups: cluster, pace: steady, timed: true},
			{name: "Get-evicting", call: (*t).miss, before: (*t).leaveNoRoom, setups: local},
			{name: "Resize-off", call: (*t).switchOff, setups: replicated, pace: once, grows: scan},
			{name: "Clear", call: (*t).clear, setups: cluster, pace: once, timed: true},
			{name: "Close", call: (*t).close, setups: local, pace: once},
		}
	case byValue:
		return []method[V]{
			{name: "Get-hit", call: (*t).hit},
			{name: "GetMany-hit", call: (*t).hitMany},
			{name: "GetOrLoad-hit", call: func(t *t) error { return t.getOrLoad(t.cached[0]) }},
			{name: "Peek", call: (*t).peek},
			{name: "Lookup", call: (*t).lookup, setups: cluster, grows: both}, // a fetch without a load
			{name: "Verify", call: (*t).verify, grows: both},
			{name: "Get-miss", call: (*t).miss, grows: both},
			{name: "GetOrLoad-miss", call: func(t *t) error { return t.getOrLoad(t.newKeys(good)[0]) }, grows: both},
			{name: "Set", call: (*t).set, grows: both},
		}
	default:
		return []method[V]{
			{name: "GetMany-hit", call: (*t).hitMany, grows: both},
			{name: "GetMany-miss", call: func(t *t) error { return t.missMany(good) }, grows: both},
			{name: "GetMany-not-found", call: func(t *t) error { return t.missMany(missing) }, grows: both},
			{name: "Verify", call: (*t).verify, grows: both},
			{name: "GetMany-short-error", call: func(t *t) error { return t.failMany(shortError) }, grows: both},
			{name: "GetMany-long-error", call: func(t *t) error { return t.failMany(longError) }, grows: both},
			{name: "GetMany-KeyErrors", call: func(t *t) error { return t.failMany(keyErrors) }, grows: both},
			{name: "Remove", call: (*t).remove, grows: both},
			{name: "Remove-concurrent", call: (*t).remove, pace: concurrent, grows: both, timed: true},
		}
	}
}

func methodNames() (names []string) {
	for dimension := range largest {
		for _, m := range methods[any](dimension) {
			names = append(names, m.name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (t *trial[V]) hit() error     { return errorOf(t.caches[0].Get(t.ctx, t.cached[0])) }
func (t *trial[V]) hitMany() error { return errorOf(t.caches[0].GetMany(t.ctx, t.cached)) }
func (t *trial[V]) miss() error    { return errorOf(t.caches[0].Get(t.ctx, t.newKeys(good)[0])) }
func (t *trial[V]) verify() error  { return errorOf(t.caches[0].Verify(t.ctx, t.cached...)) }
func (t *trial[V]) set() error     { return t.caches[0].Set(t.ctx, t.cached[0], t.value(), lifetime) }
func (t *trial[V]) clear() error   { return t.caches[0].Clear(t.ctx) }

// leaveNoRoom evicts a few entries, because the first eviction allocates the tables of the policy.
func (t *trial[V]) leaveNoRoom() { t.caches[0].Resize(t.caches[0].Stats().Bytes / 100 * 99) }

// remove removes keys that are not cached, so that the cache keeps its size.
func (t *trial[V]) remove() error { return t.caches[0].Remove(t.ctx, t.newKeys(good)...) }

// removePrefix removes a new prefix, which matches no key.
func (t *trial[V]) removePrefix() error { return t.caches[0].RemovePrefix(t.ctx, t.newKeys(good)[0]) }

// removePrefixAndScan includes the whole scan of each node, which Stats waits for.
func (t *trial[V]) removePrefixAndScan() error { return errors.Join(t.removePrefix(), t.stats()) }

func (t *trial[V]) missMany(kind byte) error {
	return errorOf(t.caches[0].GetMany(t.ctx, t.newKeys(kind)))
}

func (t *trial[V]) failMany(kind byte) error {
	if err := t.missMany(kind); !errors.Is(err, errOrigin) {
		return errors.Join(errors.New("the origin's error is missing"), err)
	}
	return nil
}

func (t *trial[V]) getOrLoad(key string) error {
	return errorOf(t.loaderless[0].GetOrLoad(t.ctx, key, func(context.Context) (V, time.Duration, error) {
		return t.value(), lifetime, nil
	}))
}

func (t *trial[V]) peek() error {
	if _, ok := t.caches[0].Peek(t.cached[0]); !ok {
		return errNotCached
	}
	return nil
}

func (t *trial[V]) lookup() error {
	_, ok, err := t.caches[0].Lookup(t.ctx, t.cached[0])
	if err == nil && !ok {
		return errNotCached
	}
	return err
}

func (t *trial[V]) stats() error {
	for _, c := range t.caches {
		c.Stats()
	}
	return nil
}

// openPage makes the first request, which waits to measure rates. It returns when the next request will ask the peer again.
func (t *trial[V]) openPage() {
	t.page = status.Handler(t.nodes[0], &status.Options{ShowKeys: true})
	_ = t.statusPage() // the measured call reports a failure
	time.Sleep(time.Second)
}

func (t *trial[V]) statusPage() error {
	w := httptest.NewRecorder()
	r := httptest.NewRequestWithContext(t.ctx, http.MethodGet, "http://localhost/", nil)
	t.page.ServeHTTP(w, r)
	if w.Code != http.StatusOK {
		return fmt.Errorf("status %d", w.Code)
	}
	return nil
}

func (t *trial[V]) keys() error {
	for range t.caches[0].Keys() {
	}
	return nil
}

// switchOff empties the second node, and leaves the first node full for Clear. If -methods leaves out Resize-off, Clear
// finds both nodes full.
func (t *trial[V]) switchOff() error {
	t.caches[1].Resize(-1)
	return nil
}

func (t *trial[V]) close() error {
	t.caches[0].Close()
	return nil
}

func errorOf[T any](_ T, err error) error { return err }
