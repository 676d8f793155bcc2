package admission

import "sync"

// LoadsPerKey is how many loads of one key may be queued or running: one that hangs, and its successor.
const LoadsPerKey = 2

// A keyLimit keeps one key from taking all permits. A key gets a second load when its first has passed LoadTimeout, or was
// superseded by an invalidation, and still runs. If the loader hangs, each further load would hang too.
//
// So a third load waits until one of the two has returned. Later loads share the result of the third, which has not begun. If
// both running loads are overdue, the third fails.
type keyLimit struct {
	isBatch bool
	merge   func(earlier, later Load)

	mu   sync.Mutex // guards keys, and isOverdue of the batches
	keys map[string]keyLoads
}

// keyLoads are the loads of one key.
type keyLoads struct {
	admitted int    // queued or running
	overdue  int    // of the admitted loads, past LoadTimeout
	waiting  *Batch // has the load that waits for one of them to return; nil if there is none
}

// enter takes those loads out of a batch that may not go on to the permits with it. The hanging loads are to fail. The suspects
// are to be loaded one by one: a batch with their key is overdue, perhaps because of another key.
//
// The nested load of a batch loader does not wait here, because the other loads of its key may be waiting for it.
func (l *keyLimit) enter(b *Batch) (suspects, hanging []Load) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.keys == nil {
		l.keys = make(map[string]keyLoads)
	}
	rest := b.loads[:0]
	for _, load := range b.loads {
		key := load.Key()
		k := l.keys[key]
		switch {
		case k.overdue >= LoadsPerKey:
			hanging = append(hanging, load)
		case k.admitted < LoadsPerKey || l.isBatch && load.IsNested():
			if k.admitted++; l.isBatch && k.overdue > 0 {
				suspects = append(suspects, load)
			} else {
				rest = append(rest, load)
			}
		case k.waiting == nil:
			k.waiting = &Batch{ctx: b.ctx, loads: []Load{load}, mixesCallers: b.mixesCallers}
		default:
			l.merge(k.waiting.loads[0], load)
		}
		l.keys[key] = k
	}
	b.loads = rest
	return suspects, hanging
}

// expire notes that a batch has passed LoadTimeout. It returns the waiting loads that are to fail now.
func (l *keyLimit) expire(b *Batch) (hanging []Load) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b.IsDone() {
		return nil
	}
	b.isOverdue = true
	for _, load := range b.loads {
		k := l.keys[load.Key()]
		if k.overdue++; k.overdue >= LoadsPerKey && k.waiting != nil {
			hanging, k.waiting = append(hanging, k.waiting.loads...), nil
		}
		l.keys[load.Key()] = k
	}
	return hanging
}

// leave notes that the loader of a batch has returned, or that the batch was shed. It returns a batch of the loads that have
// waited for that, which has to be submitted again, or nil.
func (l *keyLimit) leave(b *Batch) (waiting *Batch) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b.isDone.Store(true)
	for _, load := range b.loads {
		key := load.Key()
		k := l.keys[key]
		if k.admitted--; b.isOverdue {
			k.overdue--
		}
		switch {
		case k.waiting == nil:
		case waiting == nil:
			waiting = k.waiting
		default:
			waiting.absorb(k.waiting)
		}
		if k.waiting = nil; k.admitted == 0 {
			delete(l.keys, key)
		} else {
			l.keys[key] = k
		}
	}
	return waiting
}
