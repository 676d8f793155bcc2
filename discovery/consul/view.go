package consul

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache"
)

// keepMissing is how long peers stay that disappeared together. After a loss of
// state, the processes register again within a third of their TTL. If only the
// servers have lost it, the agents restore it when they next compare their
// state: every 60 to 120 seconds, and less often in data centres of more than
// 128 machines. So a live peer may still be dropped for a while. A longer time
// would fail Removes for that much longer after several processes have crashed.
const keepMissing = 90 * time.Second

// Without an answer for awayTime, Consul was down. A single query that fails
// takes less, for example if a proxy ends each one early.
const awayTime = queryTime + 2*answerTimeout

// A view holds the peers of this node: the instances that Consul lists, and
// those that it may only have lost. It does not access Consul or the node. It
// is not safe for concurrent use.
type view struct {
	self    peercache.Peer
	others  map[string]peercache.Peer // by URL
	missing map[string]time.Time      // unlisted peers among others, and how long to keep them
	updated time.Time                 // when Consul last answered
	doubted time.Time                 // when an answer last showed that Consul may have lost instances

	// wasListed says that an answer has had this process. Before that, an answer without it shows no loss: its registration is
	// still on the way (TestStopDuringStartOfAnotherProcessFailsNoRemove).
	wasListed bool

	hasJustLeft func(url string) bool // see peercache.Node.HasJustLeft
}

func newView(self peercache.Peer, peers []peercache.Peer, hasJustLeft func(url string) bool) *view {
	v := &view{self: self, others: make(map[string]peercache.Peer), hasJustLeft: hasJustLeft}
	for _, p := range peers {
		if p.URL != self.URL {
			v.others[p.URL] = p
		}
	}
	return v
}

// update applies a list from Consul. doubtful means that the list may be
// incomplete. update reports whether the view has changed, and the number of
// peers that are newly missing but kept.
func (v *view) update(listed map[string]peercache.Peer, doubtful bool, now time.Time) (changed bool, kept int) {
	others := maps.Clone(listed)
	_, selfListed := others[v.self.URL]
	delete(others, v.self.URL)
	selfLost := v.wasListed && !selfListed
	v.wasListed = v.wasListed || selfListed
	if doubtful && now.Sub(v.updated) > awayTime {
		v.missing = nil // the processes could not register again while Consul was down
	}
	v.updated = now

	var vanished []string
	missing := make(map[string]time.Time)
	for url := range v.others {
		if _, ok := others[url]; ok {
			continue
		}
		until, known := v.missing[url]
		switch {
		case !known:
			vanished = append(vanished, url)
		case now.Before(until):
			missing[url] = until
		}
	}
	if len(vanished) > 0 && (doubtful || selfLost || v.tooMany(len(vanished))) {
		for _, url := range vanished {
			missing[url] = now.Add(keepMissing)
		}
	}
	if doubtful || selfLost && len(missing) > 0 {
		v.doubted = now
	}
	maps.DeleteFunc(missing, func(url string, _ time.Time) bool { return v.isDismissed(url, now) })
	for url := range missing {
		others[url] = v.others[url]
		if slices.Contains(vanished, url) {
			kept++
		}
	}
	changed = !maps.Equal(others, v.others)
	v.others, v.missing = others, missing
	return changed, kept
}

// dropLeavers drops the missing peers that have said goodbye since the last
// update, and reports whether there were any.
func (v *view) dropLeavers(now time.Time) (changed bool) {
	for url := range v.missing {
		if v.isDismissed(url, now) {
			delete(v.missing, url)
			delete(v.others, url)
			changed = true
		}
	}
	return changed
}

// isDismissed reports whether a missing peer need not be kept. A goodbye
// overrules only tooMany: peers that leave together are then treated like those
// that leave one by one. After a fault of Consul, a successor may be serving at
// the URL, and have failed to register.
func (v *view) isDismissed(url string, now time.Time) bool {
	return now.Sub(v.doubted) > keepMissing && v.hasJustLeft(url)
}

// tooMany reports whether so many peers are unlikely to have left at the same
// time: two or more, and more than half of those listed before.
//
// It is not enough to check for an empty list. Lost instances return one after
// the other, and an answer may arrive in between. A single missing peer counts
// as having left, even if it was the only other one: of two processes one may
// leave, and that looks the same as a loss.
func (v *view) tooMany(vanished int) bool {
	return vanished >= 2 && 2*vanished > len(v.others)-len(v.missing)
}

// peers returns the view in the form that SetPeers takes.
func (v *view) peers() []peercache.Peer {
	peers := append(slices.Collect(maps.Values(v.others)), v.self)
	slices.SortFunc(peers, func(a, b peercache.Peer) int { return strings.Compare(a.URL, b.URL) })
	return peers
}

// keepsPeers reports whether the view has peers that Consul does not list.
func (v *view) keepsPeers() bool { return len(v.missing) > 0 }
