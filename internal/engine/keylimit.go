package engine

import "sync"

// loadsPerKey is how many loads of one key may be queued or running: one that hangs, and its successor.
const loadsPerKey = 2

// A keyLimit keeps one key from taking all places of MaxLoads. A key gets a second load when its first has
// passed LoadTimeout, or was superseded, and still runs. If the loader hangs, each further one would hang too.
//
// So a third load waits until one of the two has returned, and later ones share its result: it has not begun.
// If both are overdue, it fails. The zero value is ready.
type keyLimit struct {
	mu   sync.Mutex // guards keys, and overdue of the calls
	keys map[string]keyLoads
}

type keyLoads struct {
	admitted int   // queued or running
	overdue  int   // of these, past LoadTimeout
	next     *call // has the flight that waits for one of them; nil if there is none
}

// enter takes the flights out of a call that may not go on to the admission with it. hung are to fail.
// suspects are to be loaded one by one: a call with their key is overdue, perhaps because of another key.
//
// A batch loader's nested load does not wait here, because the other loads may wait for it: see flightKind.
func (l *keyLimit) enter(c *call, batch bool) (suspects, hung []*flight) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.keys == nil {
		l.keys = make(map[string]keyLoads)
	}
	rest := c.flights[:0]
	for _, f := range c.flights {
		k := l.keys[f.key]
		switch {
		case k.overdue >= loadsPerKey:
			hung = append(hung, f)
		case k.admitted < loadsPerKey || batch && len(f.within) > 0:
			if k.admitted++; batch && k.overdue > 0 {
				suspects = append(suspects, f)
			} else {
				rest = append(rest, f)
			}
		case k.next == nil:
			k.next = &call{ctx: c.ctx, flights: []*flight{f}, foreign: c.foreign}
		default:
			k.next.flights[0].lead(f)
		}
		l.keys[f.key] = k
	}
	c.flights = rest
	return suspects, hung
}

// expire notes that a call has passed LoadTimeout. It returns the waiting flights that are to fail now.
func (l *keyLimit) expire(c *call) (hung []*flight) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.returned.Load() {
		return nil
	}
	c.overdue = true
	for _, f := range c.flights {
		k := l.keys[f.key]
		if k.overdue++; k.overdue >= loadsPerKey && k.next != nil {
			hung, k.next = append(hung, k.next.flights...), nil
		}
		l.keys[f.key] = k
	}
	return hung
}

// leave notes that a call has returned, or was shed. It returns a call of the flights that have waited for it,
// or nil. That has to enter again.
func (l *keyLimit) leave(c *call) (next *call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.returned.Store(true)
	for _, f := range c.flights {
		k := l.keys[f.key]
		if k.admitted--; c.overdue {
			k.overdue--
		}
		switch {
		case k.next == nil:
		case next == nil:
			next = k.next
		default:
			next.flights, next.foreign = append(next.flights, k.next.flights...), true
		}
		if k.next = nil; k.admitted == 0 {
			delete(l.keys, f.key)
		} else {
			l.keys[f.key] = k
		}
	}
	return next
}
