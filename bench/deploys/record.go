package main

import (
	"math"
	"slices"
	"sync"
	"time"
)

// This file combines the reports of the processes. Time is counted from the
// epoch of a run, in ticks.

// A report holds the measurements of a process since its last report.
type report struct {
	Ticks []tick
	Error string        `json:",omitempty"` // of a failed Get or Remove
	Left  time.Duration `json:",omitempty"` // how long the node took to leave, 0 if it has not left
}

// A tick holds the measurements of one interval.
type tick struct {
	Tick   int
	Micros []uint32 `json:",omitempty"` // duration of each Get that was due in it
	Keys   []uint32 `json:",omitempty"` // rank of the key of each Get
	Failed int      `json:",omitempty"` // failed Gets
	Loads  []uint32 `json:",omitempty"` // keys whose load began in it

	RemoveMicros  []uint32 `json:",omitempty"` // duration of each Remove that was due in it
	FailedRemoves int      `json:",omitempty"`

	repeated int
}

// A ledger knows which keys have been loaded.
type ledger struct {
	life time.Duration            // shortest TTL of an entry
	ends map[uint32]time.Duration // expiry of each key's entry
}

// load records a load. It reports whether the load is repeated: the entry of
// the previous load has not expired yet.
func (l *ledger) load(key uint32, at time.Duration) (repeated bool) {
	if l.ends == nil {
		l.ends = make(map[uint32]time.Duration)
	}
	end, known := l.ends[key]
	l.ends[key] = at + l.life
	return known && at < end
}

// extraLoads returns the number of repeated loads within span that exceed the
// usual rate. usual has several measurements of that rate, in loads per second;
// the greatest counts.
func extraLoads(repeated int, span time.Duration, usual ...float64) int {
	return max(0, repeated-int(math.Round(slices.Max(usual)*span.Seconds())))
}

// A recorder holds all measurements of a run. It is safe for concurrent use.
type recorder struct {
	epoch time.Time
	width time.Duration // of a tick

	mu     sync.Mutex // guards the fields below
	ledger ledger
	ticks  []tick
	err    string        // of one failed Get or Remove
	left   time.Duration // how long the slowest node took to leave
}

func newRecorder(width, life time.Duration) *recorder {
	return &recorder{epoch: time.Now(), width: width, ledger: ledger{life: life}}
}

// add adds a report.
func (r *recorder) add(from report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if from.Error != "" {
		r.err = from.Error
	}
	r.left = max(r.left, from.Left)
	for _, t := range from.Ticks {
		for len(r.ticks) <= t.Tick {
			r.ticks = append(r.ticks, tick{Tick: len(r.ticks)})
		}
		to := &r.ticks[t.Tick]
		to.Micros = append(to.Micros, t.Micros...)
		to.Keys = append(to.Keys, t.Keys...)
		to.Failed += t.Failed
		to.RemoveMicros = append(to.RemoveMicros, t.RemoveMicros...)
		to.FailedRemoves += t.FailedRemoves
		to.Loads = append(to.Loads, t.Loads...)
		for _, key := range t.Loads {
			if r.ledger.load(key, time.Duration(t.Tick)*r.width) {
				to.repeated++
			}
		}
	}
}

// begin returns the time at which a tick begins.
func (r *recorder) begin(tick int) time.Time {
	return r.epoch.Add(time.Duration(tick) * r.width)
}

// part returns the ticks from the first number to before the second, including
// empty ones. Call it only after the last report.
func (r *recorder) part(from, to int) []tick {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.ticks) < to {
		r.ticks = append(r.ticks, tick{Tick: len(r.ticks)})
	}
	return r.ticks[from:to]
}

// failure returns the error of one failed Get or Remove, or "" if none failed.
func (r *recorder) failure() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// leave returns how long the slowest node took to leave, 0 if none has left.
func (r *recorder) leave() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.left
}

// slow is the duration above which a Get or a Remove counts as slow.
const slow = 100 * time.Millisecond

// A summary combines the measurements of some ticks.
type summary struct {
	span     time.Duration
	gets     int // including failed ones
	failed   int
	slow     int
	loads    int
	repeated int
	p50, p99 time.Duration
	lowest   float64 // lowest hit ratio of a tick, NaN without Gets
}

func summarize(ticks []tick, width time.Duration) summary {
	s := summary{span: time.Duration(len(ticks)) * width, lowest: math.NaN()}
	var micros []uint32
	for _, t := range ticks {
		micros = append(micros, t.Micros...)
		s.failed += t.Failed
		s.loads += len(t.Loads)
		s.repeated += t.repeated
		if hits := t.hitRatio(); math.IsNaN(s.lowest) || hits < s.lowest { // a comparison with NaN is always false
			s.lowest = hits
		}
	}
	slices.Sort(micros)
	s.gets = len(micros)
	first, _ := slices.BinarySearch(micros, uint32(slow.Microseconds())+1)
	s.slow = len(micros) - first
	s.p50, s.p99 = quantile(micros, 0.50), quantile(micros, 0.99)
	return s
}

// rateOfRepeats returns the repeated loads per second.
func (s summary) rateOfRepeats() float64 { return float64(s.repeated) / s.span.Seconds() }

// hitRatio returns the share of the Gets that caused no load, or NaN without
// Gets. It is at least 0: loads by Gets of an earlier tick could make it
// negative.
func (t tick) hitRatio() float64 {
	if len(t.Micros) == 0 {
		return math.NaN()
	}
	return max(0, 1-float64(len(t.Loads))/float64(len(t.Micros)))
}

// quantile returns the shortest measured time that at least the given part of
// the sorted times does not exceed, or 0 if there are none.
func quantile(micros []uint32, part float64) time.Duration {
	if len(micros) == 0 {
		return 0
	}
	rank := max(int(math.Ceil(part*float64(len(micros)))), 1)
	return time.Duration(micros[rank-1]) * time.Microsecond
}

// requested returns how many of the keys had a Get.
func requested(ticks []tick, keys []uint32) int {
	wanted := make(map[uint32]bool, len(keys))
	for _, key := range keys {
		wanted[key] = true
	}
	all := len(wanted)
	for _, t := range ticks {
		for _, key := range t.Keys {
			delete(wanted, key)
		}
	}
	return all - len(wanted)
}
