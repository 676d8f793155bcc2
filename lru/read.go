package lru

import (
	"math/bits"
	"reflect"
	"sync"
	"sync/atomic"
	"unsafe"
)

// This file reads entries without the mutex of their shard, so that hits grow with the
// number of processors. A Get notes the version of the shard, copies the entry, and then
// checks that the version is still the same (a seqlock). Otherwise another call was changing
// the shard, and the Get starts again with the mutex.
//
// A Get may therefore read while another call writes. So all memory that a Get reads is
// written with atomic operations: the table of the index, the list of pages, and the keys,
// values, expiries and states of the nodes. What the Get has copied may be a mixture of old
// and new then, but the version tells, and the copy is not used. The mutex guards all the
// rest, and its holder may read everything without atomic operations.

// A guard is the mutex of a shard, with its version.
type guard struct {
	sync.Mutex
	version atomic.Uint64 // odd while the holder of the mutex changes what Gets read
}

// change must be called before the first change. Unlock ends it.
func (g *guard) change() {
	if v := g.version.Load(); v&1 == 0 {
		g.version.Store(v + 1)
	}
}

func (g *guard) Unlock() {
	if v := g.version.Load(); v&1 != 0 {
		g.version.Store(v + 1)
	}
	g.Mutex.Unlock()
}

// A shared slice can be read without the mutex.
type shared[T any] struct {
	first atomic.Pointer[T]
	n     atomic.Int64
}

func (s *shared[T]) store(slice []T) {
	s.first.Store(unsafe.SliceData(slice))
	s.n.Store(int64(len(slice)))
}

// load returns the slice for the holder of the mutex.
func (s *shared[T]) load() []T { return unsafe.Slice(s.first.Load(), s.n.Load()) }

// read copies the value of key's entry to a cell, and returns the node with the expiry and
// the state that it had. The node is nil if there is no entry.
func (c *Cache[V]) read(s *shard[V], hash uint32, key string, to *cell[V]) (expires int64, n *node[V], st state) {
	version := s.mu.version.Load()
	if version&1 == 0 {
		if _, n = s.find(version, hash, key); n != nil {
			copyValue(to, n, c.pointers)
			expires, st = n.expires.Load(), n.load()
		}
		if s.mu.version.Load() == version {
			return expires, n, st
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, n = s.find(s.mu.version.Load(), hash, key); n == nil {
		return 0, nil, 0
	}
	copyValue(to, n, c.pointers)
	return n.expires.Load(), n, n.load()
}

// find returns the node of key, or 0 and nil if there is none. The result means nothing if
// the version has changed. Until find has checked that, it follows no pointer that needs
// another word, such as a length.
func (s *shard[V]) find(version uint64, hash uint32, key string) (ref, *node[V]) {
	firstSlot, slotCount := s.index.table.first.Load(), s.index.table.n.Load()
	firstPage, pageCount := s.slab.directory.first.Load(), s.slab.directory.n.Load()
	if slotCount == 0 || s.mu.version.Load() != version {
		return 0, nil
	}
	slots, pages := unsafe.Slice(firstSlot, slotCount), unsafe.Slice(firstPage, pageCount)
	for i := home(hash, len(slots)); ; i = next(i, len(slots)) {
		word := atomic.LoadUint64(&slots[i])
		if word == 0 {
			return 0, nil
		}
		if uint32(word>>32) != hash {
			continue
		}
		r := ref(word)
		if int(r>>pageShift) >= len(pages) {
			return 0, nil // the word is newer than the list of pages
		}
		p := &pages[r>>pageShift]
		nodes, keys := p.nodes.Load(), p.keys.Load()
		if nodes == nil || s.mu.version.Load() != version { // slab.node says why nil is checked here
			return 0, nil
		}
		if n := &nodes[r&slotMask]; n.load().keyLen() == min(len(key), longKey) && keys.has(r&slotMask, key) {
			return r, n
		}
	}
}

// A cell has room for a value in whole words.
type cell[V any] struct {
	_ [0]uintptr
	v V
}

const wordSize = unsafe.Sizeof(uintptr(0))

// pointerWords says for each word of a cell whether it is a pointer. Pointers are copied as
// such, because the garbage collector would not see an address in a number.
func pointerWords[V any]() []bool {
	words := make([]bool, unsafe.Sizeof(cell[V]{})/wordSize)
	markPointers(words, reflect.TypeFor[V](), 0)
	return words
}

func markPointers(words []bool, t reflect.Type, at uintptr) {
	switch t.Kind() {
	case reflect.Pointer, reflect.UnsafePointer, reflect.Map, reflect.Chan, reflect.Func, reflect.String, reflect.Slice:
		words[at/wordSize] = true
	case reflect.Interface:
		words[at/wordSize], words[at/wordSize+1] = true, true
	case reflect.Struct:
		for f := range t.Fields() {
			markPointers(words, f.Type, at+f.Offset)
		}
	case reflect.Array:
		for i := range t.Len() {
			markPointers(words, t.Elem(), at+uintptr(i)*t.Elem().Size())
		}
	default: // a number
	}
}

// copyValue copies the value of a node. The cell is the caller's, because returning a value
// would copy it again, in larger pieces: the processor then waits until the words are written.
func copyValue[V any](c *cell[V], n *node[V], pointers []bool) {
	for i, isPointer := range pointers {
		from, to := word(&n.cell, i), word(c, i)
		if isPointer {
			*(*unsafe.Pointer)(to) = atomic.LoadPointer((*unsafe.Pointer)(from))
		} else {
			*(*uintptr)(to) = atomic.LoadUintptr((*uintptr)(from))
		}
	}
}

// setValue changes the value of a node. Words that stay the same are not written, because an
// atomic store takes as long as ten loads.
func setValue[V any](n *node[V], v V, pointers []bool) {
	c := cell[V]{v: v}
	for i, isPointer := range pointers {
		from, to := word(&c, i), word(&n.cell, i)
		switch {
		case *(*uintptr)(from) == *(*uintptr)(to):
		case isPointer:
			atomic.StorePointer((*unsafe.Pointer)(to), *(*unsafe.Pointer)(from))
		default:
			atomic.StoreUintptr((*uintptr)(to), *(*uintptr)(from))
		}
	}
}

// clearPointers clears the pointers in the value of a node. Numbers stay, because the next
// value often has the same.
func clearPointers[V any](n *node[V], pointers []bool) {
	for i, isPointer := range pointers {
		if p := (*unsafe.Pointer)(word(&n.cell, i)); isPointer && *p != nil {
			atomic.StorePointer(p, nil)
		}
	}
}

func word[V any](c *cell[V], i int) unsafe.Pointer {
	return unsafe.Add(unsafe.Pointer(c), uintptr(i)*wordSize)
}

// A stripe counts Gets. Each goroutine uses one of several, so that processors seldom write
// to the same cache line.
type stripe struct {
	hits   [queues]atomic.Int64 // by the queue of the entry
	misses atomic.Int64
	_      [88]byte // two lines, because processors fetch them in pairs
}

// stripesPerProc makes it unlikely that two running goroutines share a stripe.
const stripesPerProc = 16

func newStripes(procs int) []stripe {
	return make([]stripe, 1<<bits.Len(uint(stripesPerProc*procs-1)))
}

// stripe returns the number of the calling goroutine's stripe. The address of its stack tells
// it from other goroutines. The smallest stacks have 2 KiB.
func (c *Cache[V]) stripe() int {
	var here byte
	x := uint64(uintptr(unsafe.Pointer(&here))>>11) * 0x9e3779b97f4a7c15
	return int(x >> 32 & uint64(len(c.stripes)-1))
}
