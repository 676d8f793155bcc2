package lru

import (
	"slices"
	"sync/atomic"
	"unsafe"
)

// A look-up reads the shard, the index, the list of pages and the node, and each read needs the
// result of the one before. In a large cache each waits for main memory. The reads of different
// keys are independent. So this file does one step for several keys in a short loop, and the
// processor waits for them at the same time (group prefetching: Chen, Ailamaki, Gibbons and
// Mowry, ICDE 2004).

// prefetchGroup is about as many reads as a processor can wait for at once.
const prefetchGroup = 16

// Prefetch brings the entries of keys into the processor's cache, so that look-ups of them are
// faster if they follow at once. It is meant for some dozen keys. It changes nothing, takes no
// lock and does not allocate.
func (c *Cache[V]) Prefetch(keys []string) {
	for group := range slices.Chunk(keys, prefetchGroup) {
		var room [prefetchGroup]search[V]
		searches := room[:len(group)]
		for i, key := range group {
			searches[i].shard, searches[i].hash = c.shardOf(key)
		}
		for i := range searches {
			searches[i].readShard()
		}
		for i := range searches {
			searches[i].readIndex()
		}
		for i, key := range group {
			searches[i].readNode(len(key))
		}
	}
}

// A search is the steps of shard.find, with the same checks of the version. It gives up if the
// shard changes. find does not call them, because a hit would take 5 to 10 % longer.
type search[V any] struct {
	hash    uint32
	shard   *shard[V]
	version uint64
	slots   []uint64
	pages   []page[V]
}

func (s *search[V]) readShard() {
	sh := s.shard
	s.version = sh.mu.version.Load()
	firstSlot, slotCount := sh.index.table.first.Load(), sh.index.table.n.Load()
	firstPage, pageCount := sh.slab.directory.first.Load(), sh.slab.directory.n.Load()
	if s.version&1 == 0 && sh.mu.version.Load() == s.version {
		s.slots, s.pages = unsafe.Slice(firstSlot, slotCount), unsafe.Slice(firstPage, pageCount)
	}
}

func (s *search[V]) readIndex() {
	if len(s.slots) > 0 {
		atomic.LoadUint64(&s.slots[home(s.hash, len(s.slots))])
	}
}

// readNode reads the first node with the hash, and its key if that has the right length.
func (s *search[V]) readNode(keyLen int) {
	r := first(s.slots, s.hash)
	if r == 0 || int(r>>pageShift) >= len(s.pages) {
		return
	}
	p := &s.pages[r>>pageShift]
	nodes, keys := p.nodes.Load(), p.keys.Load()
	if nodes == nil || s.shard.mu.version.Load() != s.version {
		return
	}
	n := &nodes[r&slotMask]
	if n.load().keyLen() == keyLen && keyLen < longKey {
		atomic.LoadUint64(&keys.words(r&slotMask, keyClass(keyLen))[0])
	}
}
