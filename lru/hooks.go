package lru

import "github.com/peercache/peercache/internal/base/lruhook"

// This file has what only peercache's own store may use: see package lruhook.

func init() {
	lruhook.Install = func(c lruhook.Cache, hooks *lruhook.Hooks) {
		c.(interface{ install(hooks *lruhook.Hooks) }).install(hooks)
	}
}

func (c *Cache[V]) install(hooks *lruhook.Hooks) {
	c.takesOversized = true
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock() // the other caches of a pool know this one already
		s.hooks = hooks
		s.mu.Unlock()
	}
}

// tellHooksLocked reports that the entry at r is about to be evicted.
func (s *shard[V]) tellHooksLocked(r ref) {
	switch charged := s.chargedLocked(r); {
	case charged.minor >= lruhook.LargeEntry:
		s.hooks.EvictedLargeMinor(s.slab.key(r), charged.minor)
	case charged.minor == 0 && s.hooks.EvictedBytes != nil:
		s.hooks.EvictedBytes.Add(charged.all)
	}
}
