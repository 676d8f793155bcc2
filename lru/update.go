package lru

// This file changes an entry in place.

// Update replaces the value and the attributes of key's entry with the results of f. Other
// calls see the change as one step. It does not count as a use, and OnDeparture is not
// called for the old value. If f changes the priority (Minor), the entry starts like a new
// one of the other kind.
//
// Update reports whether it changed the entry. It returns false if key has no entry or an
// expired one. It also returns false if MaxBytes or, for a minor entry, MinorBytes has no
// space for the growth. Then the entry stays exactly as it was. If f returns an expiry
// in the past, Update stores it and the entry has expired.
//
// f runs with the shard locked, so it must be fast and must not call the cache. It may run
// twice, the second time possibly with another value, so it should have no side effects. If
// it does set variables of the caller, use them only if Update returns true. It must not
// modify the memory that v refers to, because readers share it.
func (c *Cache[V]) Update(key string, now int64, f func(v V, t Terms) (V, Terms)) bool {
	r, short, pending := c.update(key, now, space{}, f)
	c.notify(pending)
	if short == (space{}) {
		return r != 0
	}
	at, _ := c.locate(key)
	return c.updateWithGather(key, now, short, at, r, f)
}

func (c *Cache[V]) updateWithGather(key string, now int64, short space, at int, r ref, f func(v V, t Terms) (V, Terms)) bool {
	var pending []notification[V]
	defer func() { c.notify(pending) }() // deferred because f may panic; runs after gatherMu is unlocked
	c.gatherMu.Lock()
	defer c.gatherMu.Unlock()
	var ok bool
	if ok, pending = c.gatherLocked(short, at, r, now); !ok {
		return false
	}
	r, short, more := c.update(key, now, short, f)
	pending = append(pending, more...)
	return r != 0 && short == space{}
}

// update applies f to the entry of key if there is space for its growth. It uses have, which
// the caller has reserved, and reserves the rest under the shard's mutex. It releases the
// part of have that it does not use. If there is not enough space, update leaves the entry
// as it was, and returns its node and the space that it would grow by. The caller sends the
// notifications, because it may hold c.gatherMu.
func (c *Cache[V]) update(key string, now int64, have space, f func(V, Terms) (V, Terms)) (at ref, short space, pending []notification[V]) {
	s, hash := c.shardOf(key)
	s.mu.Lock()
	rest := have
	defer func() { // deferred because f may panic
		c.budget.release(rest)
		pending = s.takePendingLocked()
		s.mu.Unlock()
	}()

	r := s.findLocked(hash, key)
	if r == 0 {
		return 0, space{}, nil
	}
	if s.slab.node(r).expired(now) {
		c.budget.release(s.removeLocked(r, Expired))
		return 0, space{}, nil
	}
	v, t := f(s.slab.node(r).v, s.termsLocked(r))
	bytes := charge(key, t.Size)
	if !c.fits(bytes, t) {
		return 0, space{}, nil
	}
	growth := spaceFor(bytes, t.Minor).minus(s.chargedLocked(r))
	if isOversized := c.isOversized(bytes, t); !c.reserveForLocked(s, isOversized, growth.minus(have), r, now) {
		if isOversized {
			return 0, space{}, nil
		}
		return r, growth.max(space{}), nil
	}
	s.updateLocked(r, v, bytes, t)
	rest = have.minus(growth)
	return r, space{}, nil
}
