package verify

import (
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/store"
)

const (
	// roundTime is how often the hottest keys are checked, less OriginLag, which their second check has to wait for. So
	// a forgotten Remove is found within a minute. No round is shorter than picksPerRound seconds.
	roundTime = 40 * time.Second

	// picksPerRound is how often a round looks for the hottest keys. Each time takes a walk over all entries.
	picksPerRound = 4

	// One key in coldShare is from a round that has no time limit, so that colder keys get their turn (arbitrary).
	coldShare = 8

	// maxRound bounds the keys of a round, and so its memory.
	maxRound = 10_000
)

// A picker chooses the keys that a sampler checks. It is for one goroutine at a time.
type picker struct {
	hot, cold round
	picks     int
}

// newPicker returns a picker of the keys in memory that are wanted.
func newPicker(cfg *Config, s *store.Store, wanted func(key string) bool) picker {
	length := max(roundTime-cfg.OriginLag, picksPerRound*time.Second)
	chunk := int(min(length/cfg.VerifyEvery, maxRound))/picksPerRound + 1
	return picker{
		hot:  round{store: s, wanted: wanted, length: length, chunk: chunk},
		cold: round{store: s, wanted: wanted, length: clock.Never, chunk: chunk},
	}
}

// pick returns the next key, "" if none is wanted.
func (p *picker) pick() string {
	if p.picks++; p.picks%coldShare == 0 {
		return p.cold.pick()
	}
	return p.hot.pick()
}

// A round picks each key once, the hottest first. It starts again when its time is over, or no key is left.
type round struct {
	store  *store.Store
	wanted func(key string) bool
	length time.Duration
	chunk  int // keys that one walk finds

	picked    map[string]bool // nil before the start
	ends      int64
	next      []string // the first is picked first
	nextUntil int64    // then other keys may be hotter
}

func (r *round) pick() string {
	at := clock.Now()
	if r.picked != nil && at < r.ends && len(r.picked) < maxRound {
		if key := r.pickNext(at); key != "" {
			return key
		}
	}
	r.picked, r.ends, r.next = make(map[string]bool), clock.After(at, r.length), nil
	return r.pickNext(at)
}

// pickNext returns the hottest key that the round has not picked, "" if there is none.
func (r *round) pickNext(at int64) string {
	for len(r.next) > 0 && !r.isOpen(r.next[0]) {
		r.next = r.next[1:]
	}
	if len(r.next) == 0 || at >= r.nextUntil {
		r.next, r.nextUntil = r.hottest(), clock.After(at, r.length/picksPerRound)
	}
	if len(r.next) == 0 {
		return ""
	}
	r.picked[r.next[0]] = true
	return r.next[0]
}

// hottest returns keys that are open: first those of the latest requests, then those that were requested most often.
// A key may be there twice.
func (r *round) hottest() (keys []string) {
	for _, hot := range r.store.HotKeys(maxRound) {
		if len(keys) < r.chunk && r.isOpen(hot.Key) {
			keys = append(keys, hot.Key)
		}
	}
	return append(keys, r.store.MostUsedOwnKeys(r.chunk-len(keys), r.isOpen)...)
}

func (r *round) isOpen(key string) bool { return !r.picked[key] && r.wanted(key) }
