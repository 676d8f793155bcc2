package node

import (
	"errors"
	"slices"

	"github.com/peercache/peercache/internal/base/address"
	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/base/workgroup"
	"github.com/peercache/peercache/internal/handoff"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/lifecycle"
	"github.com/peercache/peercache/internal/peers"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// peerFailures acts on the end of a peer, and finds out what has become of a former member. Package peers says what follows
// from each finding for invalidations, Gets and the handoff.
type peerFailures struct {
	peers         *peers.Table
	work          *workgroup.Group     // of the member
	requests      *transport.Transport // of the member
	mover         *handoff.Mover
	invalidations *invalidation.Protocol
}

// verdictChanged notes that gossip has found the process with a URL to have ended, or to be alive after all.
func (f *peerFailures) verdictChanged(url string) {
	if f.peers.View().Ended(url) != nil {
		f.invalidations.PeerEnded(url)
		f.rescue(url)
		return
	}
	f.requests.Renew(url)
	f.invalidations.PeerJoined(url) // it has to catch up
}

// rescue sends this process's copies of a dead peer's entries to their next owners, in the background.
func (f *peerFailures) rescue(url string) {
	f.work.Go(func() { f.mover.Rescue(url) })
}

// memberGone finds out in the background what has become of a process that is no member any more, unless it is known to have
// left or ended.
//
// A process that was taken off the list is asked again for as long as it may be leaving. Otherwise this process would name it
// in acknowledgements for seconds after its end, and a new process, which has never listed it, would wait for it in vain
// (TestRemoveOfNewProcessDoesNotWaitForItsPredecessor).
func (f *peerFailures) memberGone(member *peers.Record) {
	f.work.Go(func() {
		r := f.peers.View().Find(member)
		if r == nil || r.State == peers.Left || r.State == peers.Ended {
			return
		}
		end := clock.After(clock.Now(), wire.MaxLeaveTime)
		for isFirst := true; f.askFormerMember(r, isFirst) && clock.Now() < end; isFirst = false {
			if !f.isAwaitedOffList(r) || clock.Sleep(f.work.Context(), wire.MaxRedialPause) != nil {
				return
			}
		}
	})
}

func (f *peerFailures) isAwaitedOffList(r *peers.Record) bool {
	view := f.peers.View()
	r = view.Find(r)
	return r != nil && r.State == peers.Unlisted && slices.Contains(view.Returning(), r.URL)
}

// askFormerMember sends a former member a request, and reports whether it may still serve. Otherwise there is something to learn:
//
//   - It refuses the connection. This process may have sent it no request since its death, and only a refused connection
//     makes gossip examine it.
//   - It says that it is leaving or has left. This process has missed the announcement (TestNodeThatSaysItHasLeftIsNoFailure).
//   - It is silent. Then a list may have dropped it because the network is cut, on its side or on this one.
func (f *peerFailures) askFormerMember(r *peers.Record, isFirst bool) (serves bool) {
	resp, err := f.requests.Call(f.work.Context(), r.URL, &wire.Request{Op: &wire.Request_Members{Members: &wire.Members{}}})
	refused, isRefusal := errors.AsType[*wire.RefusedError](err)
	hasLeft := isRefusal && refused.Status == wire.Status_DRAINING && (refused.Boot == r.Boot || refused.Boot == 0)
	isLeaving := func(m *wire.Member) bool { return m.GetBoot() == r.Boot && m.GetState() == wire.State_LEAVING }
	switch {
	case hasLeft || slices.ContainsFunc(resp.GetList(), isLeaving):
		f.peers.Report(r.URL, r.Boot, peers.AnsweredThatItLeaves)
		f.peers.StoppedServing(r.URL, r.Boot)
	case address.Refused(err):
		f.peers.StoppedServing(r.URL, r.Boot)
	case err == nil || isRefusal:
		return true
	case !isFirst:
		return true // it has answered before, so the connection has probably ended with it: the next attempt tells
	case f.work.Context().Err() == nil:
		f.peers.Report(r.URL, r.Boot, peers.Unanswered)
	}
	return false
}

// failedPeers returns the former members that have died or are cut off. A process that has given up its keys no longer
// learns why a member goes.
func failedPeers(view *peers.View, stage lifecycle.Stage) []*peers.Record {
	if stage.HasGivenUpKeys() {
		return nil
	}
	return view.Failed()
}
