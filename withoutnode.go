package peercache

import (
	"cmp"
	"context"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"
	"weak"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/verify"
	"github.com/peercache/peercache/internal/wire"
)

// withoutNode has the caches of this process that have no node, for the status page. No other object knows of them.
var withoutNode cacheList

func init() { report.WithoutNode = &withoutNode }

// A cacheList lists caches without keeping them alive, because most programs never call Close. It implements
// [report.Process]. The zero value is empty.
type cacheList struct {
	mu     sync.Mutex // guards the fields below
	added  int64
	caches map[int64]listedCache // by their numbers
}

type listedCache struct {
	name   string
	number int64                // counts the calls of listWithoutNode
	made   int64                // by package clock
	find   func() reportedCache // returns nil if the cache is closed or collected
}

// listWithoutNode adds a new cache to withoutNode.
func listWithoutNode[V any](c *Cache[V]) {
	pointer := weak.Make(c)
	runtime.AddCleanup(c, withoutNode.remove, withoutNode.add(c.Name(), func() reportedCache {
		if c := pointer.Value(); c != nil && !c.store.IsClosed() {
			return c
		}
		return nil
	}))
}

func (l *cacheList) add(name string, find func() reportedCache) (number int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.caches == nil {
		l.caches = make(map[int64]listedCache)
	}
	l.added++
	l.caches[l.added] = listedCache{name, l.added, clock.Now(), find}
	return l.added
}

func (l *cacheList) remove(number int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.caches, number)
}

// open returns the open caches by name, and the oldest of them. Of several with one name, it returns only the newest.
func (l *cacheList) open() (caches []reportedCache, oldest listedCache) {
	l.mu.Lock()
	all := slices.Collect(maps.Values(l.caches))
	l.mu.Unlock()
	slices.SortFunc(all, func(a, b listedCache) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(b.number, a.number))
	})
	oldest.made = clock.Now()
	for _, listed := range all {
		c := listed.find()
		if c == nil || len(caches) > 0 && caches[len(caches)-1].Name() == listed.name {
			continue
		}
		if caches = append(caches, c); len(caches) == 1 || listed.number < oldest.number {
			oldest = listed
		}
	}
	return caches, oldest
}

// Caches implements [report.Process].
func (l *cacheList) Caches() (all []report.Cache) {
	caches, _ := l.open()
	for _, c := range caches {
		all = append(all, c)
	}
	return all
}

// Members implements [report.Source].
func (*cacheList) Members() []report.Member {
	return []report.Member{{URL: report.ThisProcess, State: report.NoNode, Share: 1}}
}

// Owners implements [report.Source].
func (*cacheList) Owners(_, _ string) []string { return []string{report.ThisProcess} }

// Report implements [report.Source]. The process counts as started with its oldest cache, so that rates are right.
func (l *cacheList) Report(_ context.Context, _ string, q report.Question) ([][]byte, error) {
	caches, oldest := l.open()
	var core *engine.Cache
	var verifier *verify.Verifier
	if i := slices.IndexFunc(caches, func(c reportedCache) bool { return c.Name() == q.Cache }); i >= 0 {
		core, verifier = caches[i].ownCore(), verifierOf(caches[i])
	}
	resp := answerReport(&wire.Report{Key: []byte(q.Key), HotKeys: q.Keys, Verify: q.Verify}, core, verifier, func(keys bool) []any {
		about := report.Node{Boot: strconv.FormatInt(oldest.number, 10), Age: time.Duration(clock.Now() - oldest.made)}
		return reportOf(nodeReport{Node: about}, caches, keys)
	})
	return reportParts(resp, resp.Err())
}
