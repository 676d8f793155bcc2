package store

import "github.com/peercache/peercache/internal/base/clock"

// A Tamperer breaks the rules of a store on purpose. Only tests use one: the schedules of package engine switch off one part
// of the protocol after the other, to show that they would notice a fault in it.
type Tamperer struct {
	store *Store
	seen  map[*Call]bool
}

// NewTamperer returns a Tamperer of a store.
func NewTamperer(s *Store) *Tamperer { return &Tamperer{s, make(map[*Call]bool)} }

// UndoSupersede makes the calls of a key joinable and storing again that were so at an earlier call of UndoSupersede.
func (t *Tamperer) UndoSupersede(key string) {
	sh, hash := t.store.shards.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	for table := range tableCount {
		if c := sh.calls.find(table, hash, key); c != nil {
			t.seen[c], c.reusable = true, false
		}
	}
	for c := range t.seen {
		if c.key == key && !c.joinable && !c.hasEnded && sh.calls.find(c.table, hash, key) == nil {
			sh.calls.remove(c)
			sh.calls.addJoinable(c)
		}
	}
}

// TruncateTombstone leaves only the last ID in the tombstone of a key.
func (t *Tamperer) TruncateTombstone(key string) {
	sh := t.store.shards.of(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if stone, ok := sh.tombstones.byKey[key]; ok {
		stone.version = stone.version[len(stone.version)-1:]
		sh.tombstones.byKey[key] = stone
	}
}

// SetExpiry changes when the entry of a key expires, unless it is a Copy.
func (t *Tamperer) SetExpiry(key string, expiresAt int64) {
	t.store.update(key, clock.Now(), func(e *Entry) {
		if e.role != Copy {
			e.expiresAt, e.reloadAt = expiresAt, e.reloadAt+expiresAt-e.expiresAt
		}
	})
}

// An Inspected is what memory has of a key, whether or not it may be served.
type Inspected struct {
	Kind               Kind
	Role               Role
	IsStale, IsInDoubt bool
}

// Inspect returns what memory has of a key, and changes nothing. The trials of a cluster use it to count the states that they reach.
func (t *Tamperer) Inspect(key string) (_ Inspected, ok bool) {
	at := clock.Now()
	rec, dropAt, ok := t.store.memory.PeekTerms(key, at)
	if !ok {
		return Inspected{}, false
	}
	e := rec.unpack(dropAt, &t.store.cfg)
	return Inspected{e.kind, e.role, e.isStale(at), t.store.isInDoubt(&e)}, true
}
