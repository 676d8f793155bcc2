package membership

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// The records of failed members: those that died or were cut off.
//
// The members that remain try a failed one about once an interval together, forever: each of
// n members does so with a chance of 1/n. The interval is a 60th of the time since the failure,
// 5 s at least and 10 minutes at most. So the end of a long partition is noticed after about a
// 60th of its length, and machines that are gone for good cost next to nothing.
//
// A failed member is forgotten when a process with its URL is back, or when another member
// or a process of another cluster has its address. Beyond maxFailed, the one that failed first is forgotten.

const (
	minRetry      = 5 * time.Second // with 10, one partition of a minute in 2,000 took more than 15 s to heal
	maxRetry      = 10 * time.Minute
	retryFraction = 60 // a member that failed an hour ago is tried about once a minute

	// failureShown is how long a failure is in the statistics, though another cluster has the address already
	// (arbitrary). A lone member would otherwise forget it in the moment in which it notices it.
	failureShown = 3 * time.Second

	// maxFailed is more members than a cluster is designed for, and 50 kB.
	maxFailed = 256

	// maxRejoins is how many exchanges of member lists may succeed in a row without bringing the member back. A live
	// member needs two: in the first it learns that it was declared dead, and in the second it refutes that. A member
	// that a forged packet has evicted cannot refute it (see announceChanges), and can return only after all members
	// have forgotten it (TestEvictedProcessReturns).
	maxRejoins = 8
)

// expire forgets all that the list keeps only for a time: old early news, the failed members that have said since that they
// have left, and those beyond maxFailed. The loop of reconnect calls it every 15 seconds at least.
func (l *memberList) expire() {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.mu.early, func(_ uint64, news *earlyNews) bool {
		return !isWithin(news.answeredAt, answerTTL) && !isWithin(news.goodbyeAt, goodbyeTTL)
	})
	view, all := l.table.View(), l.failedLocked()
	slices.SortFunc(all, func(a, b *record) int { return cmp.Compare(b.failedAt, a.failedAt) })
	for i, p := range all {
		if i >= maxFailed || view.Departed(p.URL) != nil {
			l.applyLocked(p, givenUp)
		}
	}
}

// forgetFailed forgets the failed members that gossiped at an address, unless they have only just failed.
func (l *memberList) forgetFailed(addr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.supersedeFailedLocked(func(p *record) bool { return p.addr == addr && !isWithin(p.failedAt, failureShown) })
}

// supersedeFailedLocked forgets the failed members whose URL or address another process has, as isTaken tells.
func (l *memberList) supersedeFailedLocked(isTaken func(*record) bool) {
	for _, p := range l.failedLocked() {
		if isTaken(p) {
			l.applyLocked(p, superseded)
		}
	}
}

// dueForReconnect returns the addresses of failed members that this process should try now.
// ago is the time since the last call.
func (l *memberList) dueForReconnect(ago time.Duration) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return due(l.failedLocked(), clock.Now(), 1+l.countOthersLocked(), ago)
}

// due returns the addresses that one of n members should try. at is the time now, ago the time
// since it last asked. If n is 1, all are due: no other process tries them. They are in random
// order, but recent failures tend to come first. Otherwise a lone member would mostly try machines
// that are gone for good.
func due(failed []*record, at int64, n int, ago time.Duration) (addrs []string) {
	rank := make(map[string]int64) // by address
	for _, p := range failed {
		interval := min(max(time.Duration(at-p.failedAt)/retryFraction, minRetry), maxRetry)
		if n == 1 || rand.Float64()*float64(interval)*float64(n) < float64(ago) {
			addrs = append(addrs, p.addr)
			rank[p.addr] = rand.N(at - p.failedAt + 1)
		}
	}
	slices.SortFunc(addrs, func(a, b string) int { return cmp.Compare(rank[a], rank[b]) })
	if len(addrs) > 1 { // the second is any, so that a member that was cut off for long has its turn
		i := 1 + rand.N(len(addrs)-1)
		addrs[1], addrs[i] = addrs[i], addrs[1]
	}
	return addrs
}

// mayRejoin reports whether a failed member has gossiped at an address, and an exchange may bring it back. It also
// returns the count of exchanges so far.
func (l *memberList) mayRejoin(addr string) (rejoins int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.failedLocked() {
		if p.addr == addr && p.rejoins < 2*maxRejoins && !l.isEvictedLocked(p) {
			return p.rejoins, true
		}
	}
	return 0, false
}

// noteRejoin counts an exchange with the failed member at an address. before is the count when it began. Exchanges
// that overlap count once: all of them may have read the member's state before it denied its death.
func (l *memberList) noteRejoin(addr string, before int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.failedLocked() {
		if p.addr == addr && p.rejoins == before {
			p.rejoins++
		}
	}
}

// isEvictedLocked reports whether a failed member cannot deny its death, and the memberlist of some member may still remember
// that. If this process took it back now, that member would evict it for another minute (TestEvictedProcessWaitsUntilAllForget).
// memberlist forgets the dead at the end of a round of probes, which has one for each member. Two rounds, and 2 s for the news
// of the death, leave a reserve.
func (l *memberList) isEvictedLocked(p *record) bool {
	round := time.Duration(2+l.countOthersLocked()) * probeInterval
	return p.rejoins >= maxRejoins && isWithin(p.failedAt, gossipToTheDead+2*round+2*time.Second)
}

// find reports whether memberlist names the process with this name, or else whether it is evicted, and how many others it names.
func (l *memberList) find(name string) (isKnown, isEvicted bool, others int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.recordLocked(name)
	if p.standing.isInMemberlist() || name == l.name {
		return true, false, 0
	}
	return false, l.isEvictedLocked(p), l.countOthersLocked()
}

// countOthersLocked returns how many other processes memberlist names.
func (l *memberList) countOthersLocked() (n int) {
	for _, p := range l.mu.records {
		if p.standing.isInMemberlist() {
			n++
		}
	}
	return n
}

func (l *memberList) failedLocked() (all []*record) {
	for _, p := range l.mu.records {
		if p.standing.hasFailed() {
			all = append(all, p)
		}
	}
	return all
}
