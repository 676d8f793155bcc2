package invalidation

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// How two logs are compared: the response to a Sync, and what its receiver does with it.

const (
	// maxSyncKeys and maxSyncBytes bound a response; the first counts its invalidations and
	// their keys together. A process that lacks more asks again. Even with pruned ranges of
	// MaxBoots processes and their caches, a response stays below the number of elements that peers accept.
	maxSyncKeys  = 3 * wire.MaxKeys
	maxSyncBytes = 2 << 20

	// maxBeyond bounds the ranges of applied IDs in a request.
	maxBeyond = 2 * MaxBoots

	// GapTimeout is how long a missing invalidation of a process that is gone is waited for. It
	// counts from when the gap was noticed, or the process's last invalidation was applied if that
	// is later. The missing one's call never returned nil, or a peer would have it.
	GapTimeout = 10 * time.Second

	// lossTimeout is how long it is waited for if not all peers can tell whether they have it. After
	// TombstoneTTL the gap begins to keep peers from answering each other.
	lossTimeout = TombstoneTTL
)

// respond returns the response to a peer with these watermarks, which has also applied the ranges
// beyond them: the invalidations that are applied here and may not be there. A peer that
// bootstraps gets its starting point instead: before all invalidations that have tombstones.
func (l *log) respond(theirs VersionVector, beyond []seqRange, bootstrap bool) *wire.SyncResponse {
	now := clock.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &wire.SyncResponse{Applied: l.watermarksLocked().ToWire(), Boot: l.boot, Drawn: l.seq}
	if bootstrap {
		s.Start = l.startLocked(now - int64(TombstoneTTL)).ToWire()
		return s
	}
	has := make(map[uint64]uint64, len(theirs))
	for _, id := range theirs {
		has[id.Boot] = id.Seq
	}
	keys, bytes := 0, 0
	add := func(i *Invalidation) bool {
		if keys+len(i.Keys)+1 > maxSyncKeys || bytes+i.size() > maxSyncBytes {
			return false
		}
		keys += len(i.Keys) + 1
		bytes += i.size()
		s.Invalidations = append(s.Invalidations, i.toAgedWire(now))
		return true
	}
	var through VersionVector
	names := 0
	for boot, p := range l.boots {
		from := has[boot]
		if from >= p.watermark {
			continue
		}
		if from < p.logPruned {
			last := min(p.logPruned, p.watermark)
			pruned := &wire.Range{Boot: boot, First: from + 1, Last: last}
			if caches := p.cachesOf(from, last); names+len(caches) <= maxSyncCaches {
				pruned.Caches, names = caches, names+len(caches)
			}
			s.Pruned = append(s.Pruned, pruned)
			from = last
		}
		to := p.watermark
		for seq := range p.entriesAfter(from) {
			if !add(p.entries[seq]) {
				to = seq - 1
				break
			}
		}
		through = append(through, ID{boot, to})
	}
	// Watermarks do not cover invalidations that were applied out of order. Those are sent too:
	// their calls may have returned nil, and a peer that was away serves from memory once it has
	// all of them.
	applied := make(map[uint64]seqSet)
	for _, r := range beyond {
		applied[r.boot] = append(applied[r.boot], r)
	}
	for boot, p := range l.boots {
		s.Incomplete = s.Incomplete || p.forgotten > max(p.watermark, has[boot])
		for seq := range p.outOfOrder.after(has[boot]) {
			if applied[boot].has(seq) {
				continue
			}
			if i := p.entries[seq]; i == nil || !add(i) {
				s.Incomplete = true
				break
			}
		}
	}
	// A fetch may have named one that is being applied, and the peer syncs to get it.
	for i := range l.applying {
		if i.Seq > has[i.Boot] && !applied[i.Boot].has(i.Seq) {
			add(i)
		}
	}
	s.Through = through.ToWire()
	return s
}

// entriesAfter iterates over the sequence numbers of the log's entries after one, in order,
// up to the watermark. Most often they are a few in a row. Where numbers were skipped, the next
// entry may be too far away to count up to it.
func (p *progress) entriesAfter(from uint64) iter.Seq[uint64] {
	if p.watermark-from > uint64(len(p.entries)) {
		seqs := make([]uint64, 0, len(p.entries))
		for seq := range p.entries {
			if seq > from && seq <= p.watermark {
				seqs = append(seqs, seq)
			}
		}
		slices.Sort(seqs)
		return slices.Values(seqs)
	}
	return func(yield func(uint64) bool) {
		for seq := from; seq < p.watermark; {
			if seq++; p.entries[seq] != nil && !yield(seq) {
				return
			}
		}
	}
}

// startLocked returns for each process the last ID before the log's entries from a time on.
func (l *log) startLocked(at int64) VersionVector {
	start := l.watermarksLocked()
	first := make(map[uint64]uint64)
	for _, i := range l.entries[l.start:] {
		if seq, known := first[i.Boot]; i.at >= at && (!known || i.Seq < seq) {
			first[i.Boot] = i.Seq
		}
	}
	for i := range start {
		if seq, recent := first[start[i].Boot]; recent {
			start[i].Seq = min(start[i].Seq, seq-1)
		}
	}
	for boot, watermark := range l.retired {
		start = append(start, ID{boot, watermark})
	}
	return slices.DeleteFunc(start, func(id ID) bool { return id.Seq == 0 })
}

// bootstrapping reports whether this process has just started, and has not learned yet where
// to begin.
func (l *log) bootstrapping() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.bootstrapped
}

// bootstrapAlone notes that no peer can tell where to begin: this process is the first.
func (l *log) bootstrapAlone() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bootstrapped = true
}

// bootstrap begins at the starting point that a peer has sent. If there were invalidations
// before it, drop is called and must drop everything: the caches may hold older values.
func (l *log) bootstrap(start VersionVector, drop func()) {
	if !l.bootstrapping() {
		return
	}
	start = slices.DeleteFunc(start, func(id ID) bool { return id.Boot == l.boot })
	told := start[:min(len(start), MaxBoots/2)] // the rest is retired, which leaves room for new processes
	l.raiseHorizon(told)
	if !l.covers(start) {
		drop() // loads in flight too: they may have begun before invalidations that are not sent any more
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bootstrapped = true
	for _, id := range told { // last: a peer that asks this process must find everything dropped
		p := l.progressLocked(id.Boot)
		p.raiseTo(id.Seq)
		l.loseLocked(p, id.Seq)
	}
	for _, id := range start[len(told):] {
		if p := l.boots[id.Boot]; p != nil {
			p.raiseTo(id.Seq)
			l.loseLocked(p, id.Seq)
			continue
		}
		l.retireLocked(id.Boot, id.Seq)
	}
}

// A syncResult is a peer's response to a Sync.
type syncResult struct {
	invalidations []*Invalidation
	pruned        []loss        // applied there, and no longer in its log
	through       VersionVector // how far the response goes
	applied       VersionVector // the peer's watermarks
	start         VersionVector // for a process that bootstraps
	unknown       bool          // the peer does not know this process, and sends it no invalidations
	incomplete    bool          // the peer has applied more beyond its watermarks
	own           ID            // the last that the peer has drawn
}

// ids returns all IDs in the response.
func (s *syncResult) ids() []ID {
	ids := slices.Concat(s.through, s.applied, s.start)
	for _, i := range s.invalidations {
		ids = append(ids, i.ID)
	}
	for _, r := range s.pruned {
		ids = append(ids, ID{r.boot, r.last})
	}
	return ids
}

// parseSyncResponse refuses a response with more processes than any peer has. If it ignored
// some, their invalidations would seem to be applied.
func parseSyncResponse(w *wire.SyncResponse) (*syncResult, error) {
	if len(w.GetApplied().GetBoots()) > MaxBoots || len(w.GetThrough().GetBoots()) > MaxBoots ||
		len(w.GetStart().GetBoots()) > MaxBoots+maxRetired {
		return nil, fmt.Errorf("%w: a response to a sync names too many processes", wire.ErrMalformed)
	}
	invalidations, err := parseInvalidations(w.GetInvalidations())
	if err != nil {
		return nil, err
	}
	pruned, err := parseLosses(w.GetPruned())
	if err != nil {
		return nil, err
	}
	s := &syncResult{
		invalidations: invalidations,
		pruned:        pruned,
		through:       ParseVersionVector(w.GetThrough()),
		applied:       ParseVersionVector(w.GetApplied()),
		start:         ParseVersionVector(w.GetStart()),
		incomplete:    w.GetIncomplete(),
		own:           ID{w.GetBoot(), w.GetDrawn()},
	}
	return s, nil
}

// parseRanges returns the ranges of a peer that are not empty, in order.
func parseRanges(list []*wire.Range) (ranges []seqRange) {
	for _, w := range list {
		if r, ok := parseRange(w); ok {
			ranges = append(ranges, r)
		}
	}
	slices.SortFunc(ranges, func(a, b seqRange) int { return cmp.Compare(a.last, b.last) })
	return ranges
}

// parseRange returns a range of a peer, and false if it is empty.
func parseRange(w *wire.Range) (seqRange, bool) {
	return seqRange{w.GetBoot(), w.GetFirst(), w.GetLast()}, w.GetFirst() > 0 && w.GetFirst() <= w.GetLast()
}

func rangesToWire(ranges []seqRange) []*wire.Range {
	w := make([]*wire.Range, len(ranges))
	for i, r := range ranges {
		w[i] = &wire.Range{Boot: r.boot, First: r.first, Last: r.last}
	}
	return w
}

// merge applies a peer's response. It returns the ranges that are neither applied here nor
// in the peer's log, and whether to ask the peer again for more.
func (l *log) merge(s *syncResult) (missing []loss, again bool) {
	progress, more := false, s.incomplete
	for _, i := range s.invalidations {
		if i.Boot != l.boot && !l.applied(i.ID) {
			l.recovered.Add(1)
			l.apply(i)
			l.notifyLater(i)
			progress = progress || l.applied(i.ID) // unless it is forgotten at once
		}
	}
	missing = l.missing(slices.DeleteFunc(s.pruned, func(r loss) bool { return r.boot == l.boot }))
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, id := range s.through {
		if id.Boot == l.boot || slices.ContainsFunc(missing, func(r loss) bool { return r.boot == id.Boot }) {
			continue
		}
		if id.Seq > l.watermarkLocked(id.Boot) {
			progress = true
			l.skipped.Add(int64(l.progressLocked(id.Boot).skipTo(id.Seq)))
		}
	}
	for _, id := range s.applied {
		if id.Boot == l.boot {
			continue
		}
		if l.watermarkLocked(id.Boot) < id.Seq {
			more = true
		}
	}
	return missing, more && progress
}

// gaps returns the gap of each process that is gone, if it has been waited for that long: the missing
// invalidations will not arrive from the process.
func (l *log) gaps(timeout time.Duration, alive func(boot uint64) bool) []seqRange {
	now := clock.Now()
	l.mu.Lock()
	var gaps []seqRange
	for boot, p := range l.boots {
		if boot == l.boot || !p.hasGap() || time.Duration(now-max(p.gapSince, p.heardAt)) < timeout {
			continue
		}
		first, last := p.gap()
		gaps = append(gaps, seqRange{boot, first, last})
	}
	l.mu.Unlock()
	return slices.DeleteFunc(gaps, func(r seqRange) bool { return alive(r.boot) })
}

// skip skips gaps that no peer can fill.
func (l *log) skip(gaps []seqRange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range gaps {
		if p := l.boots[r.boot]; p != nil && p.watermark+1 == r.first {
			l.skipped.Add(int64(p.skipTo(r.last)))
		}
	}
}
