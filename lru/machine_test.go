package lru_test

import (
	"fmt"
	"hash/maphash"
	"maps"
	"math"
	"strings"

	"github.com/peercache/peercache/lru"
)

// This file compares a cache with a model, a map that learns from OnDeparture which entries
// were removed. The calls are in machine_calls_test.go; pick chooses among them, see
// model_test.go.
//
// All calls run on one goroutine, so the rules are strict: a Set that fits always succeeds,
// and no entry is removed without a reason.

const never = math.MaxInt64

type value struct {
	N       int // different for each value
	Size    int64
	Expires int64
	Minor   bool

	Protected bool
}

func (v value) terms() lru.Terms {
	return lru.Terms{Size: v.Size, Expires: v.Expires, Minor: v.Minor, Protected: v.Protected}
}

// hasTerms ignores Protected, because newer entries end the protection, and a replaced value passes it on.
func (v value) hasTerms(t lru.Terms) bool {
	t.Protected = v.Protected
	return t == v.terms()
}

func charge(key string, size int64) int64 {
	return int64(len(key)) + size + lru.Overhead
}

type notification struct {
	key   string
	v     value
	cause lru.Cause
}

type call struct {
	name string
	key  string
	v    value
}

type sums struct{ all, minor int64 }

// A machine is a cache and the model that it should match.
type machine struct {
	fatal func(format string, args ...any)
	pick  func(n int) int // returns 0 to n-1
	keys  []string
	seed  maphash.Seed // the same for all runs of a test, so that a failure can be reduced

	c     *lru.Cache[value]
	first int64 // MaxBytes at the start
	max   int64 // current MaxBytes
	minor int64 // MinorBytes in Options
	now   int64

	entries  map[string]value
	used     sums // by the entries
	stats    lru.Stats
	n        int // number of values made
	notified []notification
	calls    []call
}

// start creates the cache.
func (m *machine) start(maxBytes int64, shards int) {
	m.first, m.max, m.entries = maxBytes, maxBytes, map[string]value{}
	m.minor = []int64{0, -1, maxBytes / 5, maxBytes / 2, 2 * maxBytes}[m.pick(5)]
	m.now = []int64{-27 * 365 * 24 * 3600 * 1e9, -20, 0, 1e18}[m.pick(4)]
	m.c = lru.New[value](lru.Options[value]{
		MaxBytes: m.max, MinorBytes: m.minor, Shards: shards,
		OnDeparture: func(key string, v value, cause lru.Cause) {
			m.notified = append(m.notified, notification{key, v, cause})
		},
	})
	m.c.Seed(m.seed)
}

func (m *machine) failf(format string, args ...any) {
	var b strings.Builder
	fmt.Fprintf(&b, format, args...)
	fmt.Fprintf(&b, "\nat %d, MaxBytes %d, MinorBytes %d, after", m.now, m.max, m.minor)
	for _, c := range m.calls[max(0, len(m.calls)-30):] {
		fmt.Fprintf(&b, "\n\t%s %q %+v", c.name, c.key, c.v)
	}
	m.fatal("%s", b.String())
}

// step makes one random call.
func (m *machine) step() {
	key := m.keys[m.pick(len(m.keys))]
	switch op := m.pick(34); {
	case op < 12:
		m.set(key, m.draw())
	case op < 16:
		m.update(key, m.draw())
	case op < 22:
		m.get(key)
	case op < 24:
		m.peek(key)
	case op < 26:
		m.remove(key)
	case op < 28:
		m.note("tick", "", value{})
		m.now += int64(m.pick(10))
	case op < 29:
		m.removeFunc(m.pick(4), key)
	case op < 30:
		m.hottest(m.pick(len(m.entries) + 2))
	case op < 31:
		m.resize(m.first/4 + int64(m.pick(int(m.first))))
	case op < 33:
		m.warm(key, []int{math.MaxInt, 1, 10}[m.pick(3)])
		m.hottest(len(m.entries))
	default:
		m.clear()
	}
}

func (m *machine) note(name, key string, v value) {
	m.calls = append(m.calls, call{name, key, v})
	m.notified = m.notified[:0]
}

func (m *machine) draw() value {
	m.n++
	v := value{N: m.n, Minor: m.pick(3) == 0, Protected: m.pick(2) == 0}
	if m.pick(8) == 0 {
		v.Size = int64(m.pick(int(m.first + m.first/8)))
	} else {
		v.Size = int64(m.pick(250))
	}
	v.Expires = []int64{-1, 0, 1, 5, 20, never, never, never}[m.pick(8)]
	if v.Expires < never {
		v.Expires += m.now
	}
	return v
}

func (m *machine) minorMax() int64 {
	if m.minor == 0 {
		return m.max / 8
	}
	return min(max(m.minor, 0), m.max)
}

func (m *machine) admits(key string, v value) bool {
	bytes := charge(key, v.Size)
	return bytes <= m.max && (!v.Minor || bytes <= m.minorMax())
}

func (m *machine) fresh(key string) (value, bool) {
	v, ok := m.entries[key]
	if !ok || v.Expires <= m.now {
		return value{}, false
	}
	return v, true
}

func (m *machine) put(key string, v value) {
	m.drop(key)
	m.entries[key] = v
	m.used.all += charge(key, v.Size)
	if v.Minor {
		m.used.minor += charge(key, v.Size)
	}
}

func (m *machine) drop(key string) {
	v, ok := m.entries[key]
	if !ok {
		return
	}
	delete(m.entries, key)
	m.used.all -= charge(key, v.Size)
	if v.Minor {
		m.used.minor -= charge(key, v.Size)
	}
}

// evictions are the entries that a call evicted.
type evictions struct {
	evicted, minorEvicted int
	largest               int64 // the largest charge of those that were evicted or had expired
}

// applyNotifications removes the entries from the model that OnDeparture has received. Each
// must match the model and have a valid cause, and allowed must accept it.
func (m *machine) applyNotifications(allowed func(d notification) bool) (t evictions) {
	for _, d := range m.notified {
		v, ok := m.entries[d.key]
		if !ok || v != d.v {
			m.failf("OnDeparture(%q, %+v, %v), the model has %+v, %t", d.key, d.v, d.cause, v, ok)
		}
		expired := d.v.Expires <= m.now
		if d.cause == lru.Expired && !expired || d.cause == lru.Evicted && expired || !allowed(d) {
			m.failf("OnDeparture(%q, %+v, %v): this cause is wrong", d.key, d.v, d.cause)
		}
		m.drop(d.key)
		switch d.cause {
		case lru.Evicted:
			m.stats.Evictions++
			if v.Minor {
				t.minorEvicted++
			} else {
				t.evicted++
			}
			t.largest = max(t.largest, charge(d.key, v.Size))
		case lru.Expired:
			m.stats.Expirations++
			t.largest = max(t.largest, charge(d.key, v.Size))
		case lru.Removed:
			m.stats.Removals++
		case lru.Replaced:
			m.stats.Replacements++
		case lru.Cleared:
			m.stats.Cleared++
		default:
			m.failf("OnDeparture(%q): unknown cause %v", d.key, d.cause)
		}
	}
	return t
}

// others returns the bytes of all entries except that of key.
func (m *machine) others(key string) sums {
	s := m.used
	if v, ok := m.entries[key]; ok {
		s.all -= charge(key, v.Size)
		if v.Minor {
			s.minor -= charge(key, v.Size)
		}
	}
	return s
}

// checkEvictions checks that the evictions for v were necessary. A minor entry may evict
// major ones while there are other minor ones. It may evict minor ones only if MinorBytes
// would be exceeded.
func (m *machine) checkEvictions(key string, v value, others sums, cost evictions) {
	bytes := charge(key, v.Size)
	fits := others.all+bytes <= m.max
	minorFits := !v.Minor || others.minor+bytes <= m.minorMax()
	switch {
	case cost.evicted+cost.minorEvicted > 0 && fits && minorFits:
		m.failf("%+v for %q, %+v with %+v used by others: there was space", cost, key, v, others)
	case cost.evicted > 0 && !v.Minor && m.used.minor > 0:
		m.failf("%+v for a major entry, although %d minor bytes are left", cost, m.used.minor)
	case cost.evicted > 0 && v.Minor && fits:
		m.failf("%+v, although only MinorBytes was exceeded", cost)
	case cost.minorEvicted > 0 && v.Minor && minorFits:
		m.failf("%+v for a minor entry with %+v used by others", cost, others)
	case cost.evicted+cost.minorEvicted > 0 && !v.Minor && m.max-m.used.all >= cost.largest:
		m.failf("%+v for %q, %+v, although %d bytes are free: one eviction fewer was enough", cost, key, v, m.max-m.used.all)
	}
}

// check compares the visible state of the cache with the model.
func (m *machine) check() {
	if got := maps.Collect(m.c.All(math.MinInt64)); !maps.Equal(got, m.entries) {
		m.failf("All = %+v, want %+v", got, m.entries)
	}
	fresh := 0
	for k := range m.c.All(m.now) {
		if _, ok := m.fresh(k); !ok {
			m.failf("All(%d) has %q, which has expired", m.now, k)
		}
		fresh++
	}
	for _, k := range m.keys {
		want, ok := m.fresh(k)
		if got, gotOK := m.c.Peek(k, m.now); got != want || gotOK != ok {
			m.failf("Peek(%q) = %+v, %t, want %+v, %t", k, got, gotOK, want, ok)
		}
		if ok {
			fresh--
		}
	}
	if fresh != 0 {
		m.failf("All(%d) has %d entries too many", m.now, fresh)
	}
	if got := (sums{m.c.Bytes(), m.c.MinorBytes()}); got != m.used || m.c.Len() != len(m.entries) {
		m.failf("Bytes and MinorBytes = %+v, Len() = %d, want %+v, %d", got, m.c.Len(), m.used, len(m.entries))
	}
	if m.used.all > m.max || m.used.minor > m.minorMax() {
		m.failf("%+v are used, want at most %d and %d", m.used, m.max, m.minorMax())
	}
	if got := m.c.Stats(); got != m.stats {
		m.failf("Stats() = %+v, want %+v", got, m.stats)
	}
	if err := m.c.Audit(); err != nil {
		m.failf("%v", err)
	}
}
