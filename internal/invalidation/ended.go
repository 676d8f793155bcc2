package invalidation

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/wire"
)

// This file keeps calls from waiting for dead members. A process has "ended" if it is proven dead: its URL and its
// gossip port both refuse connections. Gossip counts it as a member for some more seconds, but it serves nothing, so it
// is not a recipient of new invalidations.
//
// A new process (a successor) may already listen at the same URL, without this process knowing. So each request lists
// the processes that the sender has left out as ended. The receiver normally leaves them out of the members in its
// acknowledgement too. If it knows a successor, it keeps that URL in the list, and the caller then sends the
// invalidation there after all (TestRemoveReachesSuccessorOfEndedProcess).

// maxEnded is how many ended processes of a request a peer looks at: more than a cluster is designed for. Any further
// ones stay among the members in its acknowledgement.
const maxEnded = 256

// namingTime is how long requests go on naming an ended process after gossip has dropped it here. Peers drop it a little
// later, and until then their acknowledgements would have each call try its URL again (arbitrary: gossip spreads within a
// few seconds).
const namingTime = 5 * time.Second

// An End is the verdict that a process has ended.
type End struct {
	Boot    uint64
	Checked int64 // the URL of the process has refused a connection after this time
}

// A Judge knows which processes have ended. Only a cluster that gossips has one.
type Judge interface {
	// Ended reports whether all known processes with a URL have ended, and returns the latest verdict.
	Ended(peer string) (End, bool)

	// HasSuccessor reports whether a process that has not ended has the URL of the one with this boot ID.
	HasSuccessor(peer string, boot uint64) bool
}

// noJudge has proof of nothing.
type noJudge struct{}

func (noJudge) Ended(string) (End, bool)         { return End{}, false }
func (noJudge) HasSuccessor(string, uint64) bool { return true }

// judgedPeers are the URLs of the recipients that the Judge has declared ended at some time. Only these need a call of
// the Judge, which keeps the common case cheap. The zero value is empty.
type judgedPeers struct {
	urls atomic.Pointer[[]string] // nil nearly always; replaced, never changed
	mu   sync.Mutex               // held while urls is replaced
}

func (j *judgedPeers) all() []string {
	if urls := j.urls.Load(); urls != nil {
		return *urls
	}
	return nil
}

func (j *judgedPeers) add(peer string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !slices.Contains(j.all(), peer) {
		j.urls.Store(new(append(slices.Clip(j.all()), peer)))
	}
}

// retain forgets the peers for which keep is false.
func (j *judgedPeers) retain(keep func(peer string) bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.urls.Store(new(slices.DeleteFunc(slices.Clone(j.all()), func(peer string) bool { return !keep(peer) })))
}

// UseJudge sets what knows which processes have ended. Call it before any other method.
func (p *Protocol) UseJudge(j Judge) { p.judge = j }

// PeerJudged notes that the verdict on the process with a URL has changed. If it has ended, calls stop waiting for it.
// If it is alive after all, it has to catch up.
func (p *Protocol) PeerJudged(peer string) {
	if _, ended := p.judge.Ended(peer); !ended {
		p.PeerJoined(peer)
		return
	}
	p.judged.add(peer)
	p.outbox.retryNow(peer)
}

// forgetJudgedSoon forgets the judged peers that are no members, after namingTime.
func (p *Protocol) forgetJudgedSoon() {
	isMember := func(peer string) bool { return slices.Contains(p.Members(), peer) }
	if slices.ContainsFunc(p.judged.all(), func(peer string) bool { return !isMember(peer) }) {
		time.AfterFunc(namingTime, func() { p.judged.retain(isMember) })
	}
}

// HasEnded reports whether a member is proven to have ended. It takes a single load while none is.
func (p *Protocol) HasEnded(peer string) bool {
	if !slices.Contains(p.judged.all(), peer) {
		return false
	}
	_, ended := p.judge.Ended(peer)
	return ended
}

// withoutEnded removes the recipients that this process knows to have ended.
func (p *Protocol) withoutEnded(r Recipients) Recipients {
	for _, peer := range p.judged.all() {
		if end, ended := p.judge.Ended(peer); ended {
			r = r.without(&wire.Member{Url: peer, Boot: end.Boot})
		}
	}
	return r
}

// recipientsFor returns the recipients without the processes that a peer says have ended.
func (p *Protocol) recipientsFor(ended []*wire.Member) Recipients {
	r := p.Recipients()
	for _, m := range ended[:min(len(ended), maxEnded)] {
		if !p.judge.HasSuccessor(m.GetUrl(), m.GetBoot()) {
			r = r.without(m)
		}
	}
	return r
}

// without removes a process that has ended.
func (r Recipients) without(ended *wire.Member) Recipients {
	r.ended = append(slices.Clip(r.ended), ended)
	if i := slices.Index(r.Peers, ended.GetUrl()); i >= 0 {
		r.Peers = slices.Concat(r.Peers[:i], r.Peers[i+1:])
		r.hash -= consistenthash.Seed(ended.GetUrl())
	}
	return r
}
