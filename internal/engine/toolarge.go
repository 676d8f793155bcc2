package engine

import (
	"strings"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A value over wire.MaxValue fits into no message. Config.Load returns it with a negative TTL, so it reaches the callers that wait
// in its process, and is never stored, replicated or handed off. A caller in another process gets it in three steps:
//
//  1. The owner loads the value, and answers that it is too large.
//  2. The asker goes on with a load of its own, as if no owner had answered.
//  3. The asker remembers the key, and loads it at later misses without asking. Otherwise each Get would cost two loads.
//
// The asker forgets the key when its own load returns a smaller value, or when the key is invalidated. If the owner remembered the key
// instead, it would not load it, and so would not notice that the value has shrunk. So the owner loads the key once more when a
// process first asks for it, and again after each invalidation. A key whose value has shrunk is cached again at its next load.
//
// A cache logs one warning when it first meets a value that is too large, unless its MaxBytes or the value's TTL is negative.

// maxTooLargeBytes bounds the memory of the remembered keys of one cache (arbitrary). That is 10,000 short keys, whose values have
// 160 GiB together. A key that is forgotten costs one more load.
const maxTooLargeBytes = 1 << 20

// tooLargeKeyOverhead is about what a map takes for a key beside its bytes.
const tooLargeKeyOverhead = 64

func isTooLarge(e *store.Entry) bool { return len(e.Bytes()) > wire.MaxValue }

// tooLargeAnswer returns the answer in place of an entry that is too large. v0.3.0 and the releases before it ignore TooLarge, and
// return the error to their callers, as they do if the owner is one of their own.
func tooLargeAnswer(e *store.Entry) transport.Answer {
	return transport.Answer{Status: wire.Status_LOAD_FAILED, Text: wire.CheckValue(len(e.Bytes())).Error(), TooLarge: true}
}

// tooLargeKeys are the keys whose owners have answered that the value is too large. The zero value is empty.
type tooLargeKeys struct {
	bytes atomic.Int64 // of keys; 0 in nearly all caches, whose misses and invalidations so take no lock

	mu   sync.Mutex // guards keys, and changes of bytes
	keys map[string]struct{}
}

// add remembers a key. If there is no room, it forgets others at random.
func (s *tooLargeKeys) add(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeLocked(key)
	s.bytes.Add(int64(len(key) + tooLargeKeyOverhead))
	for other := range s.keys {
		if s.bytes.Load() <= maxTooLargeBytes {
			break
		}
		s.removeLocked(other)
	}
	if s.keys == nil {
		s.keys = make(map[string]struct{})
	}
	s.keys[key] = struct{}{}
}

func (s *tooLargeKeys) has(key string) bool {
	if s.bytes.Load() == 0 {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.keys[key]
	return ok
}

// CallEnded implements [store.Watcher]. It forgets the key of a load whose value has shrunk, or is gone.
func (s *tooLargeKeys) CallEnded(load *store.Call, _ int) {
	if r := load.Result(); r.Failure() == nil && !isTooLarge(&r.Entry) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.removeLocked(load.Key())
	}
}

// apply forgets the keys of an invalidation. After a Set, their owners have values that fit.
func (s *tooLargeKeys) apply(i *invalidation.Invalidation) {
	if s.bytes.Load() == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range i.Keys {
		s.removeLocked(key)
	}
	if len(i.Keys) > 0 {
		return
	}
	for key := range s.keys {
		if strings.HasPrefix(key, i.Prefix) {
			s.removeLocked(key)
		}
	}
}

func (s *tooLargeKeys) removeLocked(key string) {
	if _, ok := s.keys[key]; ok {
		delete(s.keys, key)
		s.bytes.Add(-int64(len(key) + tooLargeKeyOverhead))
	}
}
