package main

import (
	"errors"
	"fmt"
	"time"
)

// This file fills the caches for the dimension entries.

// fill gives the last node about Size entries. In the setup replica both nodes get them, and each owns half.
func (t *trial[V]) fill() error {
	switch t.Setup {
	case alone:
		for i := range int64(t.Size) { // without a node, a Set is much cheaper than a load
			if err := t.caches[0].Set(t.ctx, keyOf(filled, i), t.value(), lifetime); err != nil {
				return err
			}
		}
		return nil
	case withPeer:
		return together(func(half int) error { return t.loadOwned(1, half*t.Size, (half+1)*t.Size) })
	}
	// The loads must not outrun the replicas. If a node's queue for its peer overflows, the node later walks over all its entries, which
	// would count for the cells.
	const chunk = 25_000
	for from := 0; from < t.Size; from += chunk {
		to := min(from+chunk, t.Size)
		if err := together(func(node int) error {
			return errors.Join(t.loadOwned(node, from, to), t.awaitEntries(node, int64(from)))
		}); err != nil {
			return err
		}
	}
	// A node that has paused for 300 ms gets many entries again, in the background. That handoff rests between its requests.
	if !becomesIdle(10*t.cellTime(), patience/2) {
		return errors.New("the nodes keep working after the fill: use a quieter machine")
	}
	return nil
}

// loadOwned loads the keys of a range that a node owns.
func (t *trial[V]) loadOwned(node, from, to int) error {
	const batch = 500 // arbitrary
	for ; from < to; from += batch {
		keys := make([]string, 0, batch)
		for i := from; i < min(from+batch, to); i++ {
			if key := keyOf(filled, int64(i)); t.owns(node, key) {
				keys = append(keys, key)
			}
		}
		if _, err := t.caches[node].GetMany(t.ctx, keys); err != nil {
			return err
		}
	}
	return nil
}

func (t *trial[V]) awaitEntries(node int, want int64) error {
	for begin := time.Now(); ; time.Sleep(5 * time.Millisecond) {
		got := t.caches[node].Stats().Entries
		if got >= want {
			return nil
		}
		if time.Since(begin) > patience/10 {
			return fmt.Errorf("a node has only %d of %d entries, because replicas are missing", got, want)
		}
	}
}

// together calls f(0) and f(1) concurrently.
func together(f func(int) error) error {
	second := make(chan error)
	go func() { second <- f(1) }()
	return errors.Join(f(0), <-second)
}
