package peers

import (
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// With a List, a process that leaves says goodbye once it serves nothing from memory. The table only notes that, for the
// program that keeps the list, and so that misses stop asking the process for entries. The note changes no state, because
// a list names URLs, and a successor may be serving at that URL although its hello has not arrived:
//
//   - If the goodbye excused a refused connection, a Remove would return nil beside a successor behind a firewall.
//   - If it took the process out of the ring, a program that builds its next list from Node.Peers would lose the successor.
//
// TestGoodbyeChangesNothingButHasJustLeft shows both.

// goodbyeTime is how long a goodbye is remembered. It is short because a successor becomes more likely with time, and long enough
// for a registry to report the leave (arbitrary).
const goodbyeTime = 10 * time.Second

// NoteGoodbye reports the goodbye of a listed process. It is ignored if a later process has said hello at that URL.
func (t *Table) NoteGoodbye(url string, boot uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.findLocked(url, 0); r != nil && url != t.self.URL && (r.Boot == boot || r.Boot == 0) {
		r.goodbyeUntil = clock.After(clock.Now(), goodbyeTime)
		t.changedLocked()
	}
}

// HasJustLeft reports whether the latest process at a URL has said goodbye within goodbyeTime.
func (t *Table) HasJustLeft(url string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.findLocked(url, 0)
	return r != nil && r.goodbyeUntil > clock.Now()
}

// MayBeHandingOff reports whether the process at a URL is Unlisted, and has not said goodbye yet.
func (v *View) MayBeHandingOff(url string) bool {
	r := currentOf(v.byURL[url])
	return r != nil && r.State == Unlisted && r.goodbyeUntil == clock.Past
}
