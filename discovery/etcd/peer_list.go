package etcd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// This file converts the entries in etcd to peers. It does not communicate with
// etcd.

// An entry is the JSON value of a node in etcd. Readers ignore unknown fields.
type entry struct {
	URL    string `json:"url"`
	Zone   string `json:"zone,omitempty"`
	Weight int    `json:"weight,omitempty"`
}

// keyOf returns the key of the node at a URL. An escaped URL contains no slash,
// so deeper keys under the prefix can belong to other clusters.
func keyOf(prefix, nodeURL string) string { return prefix + url.PathEscape(nodeURL) }

func encode(p peercache.Peer) (string, error) {
	value, err := json.Marshal(entry(p))
	return string(value), err
}

// decode returns the peer that an entry describes, or an error if the entry is
// invalid.
func decode(prefix, key string, value []byte) (peercache.Peer, error) {
	var e entry
	if err := json.Unmarshal(value, &e); err != nil {
		return peercache.Peer{}, err
	}
	if want := keyOf(prefix, e.URL); key != want {
		return peercache.Peer{}, fmt.Errorf("its URL belongs to the key %s", withoutPassword(prefix, want))
	}
	// A single invalid peer would make SetPeers reject the whole list. Creating
	// a node applies exactly the same rules. It takes a millisecond, once for
	// each new value.
	node, err := peercache.NewNode(e.URL, &peercache.NodeOptions{Zone: e.Zone, Weight: e.Weight, Insecure: true})
	if err != nil {
		return peercache.Peer{}, err
	}
	p := node.Self()
	if p.URL != e.URL { // with two spellings of its URL, a node would be listed twice
		return peercache.Peer{}, errors.New("its URL is not in normal form")
	}
	return p, nil
}

// withoutPassword returns a key for the log, without the user and the password
// that its URL may have.
func withoutPassword(prefix, key string) string {
	if at := strings.LastIndex(key, "@"); at >= len(prefix) {
		return prefix + "…" + key[at:]
	}
	return key
}

// A peerList holds the known entries. It is not safe for concurrent use.
type peerList struct {
	prefix string
	self   peercache.Peer
	ownKey string
	logger *slog.Logger

	known     map[string]knownEntry // by key, without the node's own
	published map[string]peercache.Peer
	keepEnd   time.Time // no peer is removed before this time
}

// A knownEntry has the last value of an entry, and the peer of the last valid
// value. If there was no valid value, the peer's URL is "".
type knownEntry struct {
	value string
	peer  peercache.Peer
}

func newPeerList(prefix string, self peercache.Peer, logger *slog.Logger) *peerList {
	return &peerList{
		prefix: prefix,
		self:   self,
		ownKey: keyOf(prefix, self.URL),
		logger: logger,
		known:  make(map[string]knownEntry),
	}
}

// replace replaces the known entries with a complete list.
func (r *peerList) replace(list []*mvccpb.KeyValue) {
	listed := make(map[string]bool, len(list))
	for _, kv := range list {
		listed[string(kv.Key)] = true
		r.put(string(kv.Key), kv.Value)
	}
	maps.DeleteFunc(r.known, func(key string, _ knownEntry) bool { return !listed[key] })
}

// put updates one entry. A malformed value does not change the peer, because
// the node itself cannot have written it.
func (r *peerList) put(key string, value []byte) {
	if key == r.ownKey || strings.Contains(key[len(r.prefix):], "/") {
		return
	}
	k, seen := r.known[key]
	if seen && k.value == string(value) {
		return
	}
	k.value = string(value)
	if p, err := decode(r.prefix, key, value); err != nil {
		r.logger.Warn("peercache: etcd: ignoring a malformed entry", "entry", withoutPassword(r.prefix, key), "err", err)
	} else {
		k.peer = p
	}
	r.known[key] = k
}

func (r *peerList) remove(key string) { delete(r.known, key) }

// hasOthers reports whether some entry describes a peer.
func (r *peerList) hasOthers() bool {
	for _, k := range r.known {
		if k.peer.URL != "" {
			return true
		}
	}
	return false
}

// keepUntil keeps all peers until a time, even if their entries disappear.
func (r *peerList) keepUntil(until time.Time) { r.keepEnd = until }

// peers returns the peers to publish, and stores them as published.
func (r *peerList) peers(now time.Time) []peercache.Peer {
	next := make(map[string]peercache.Peer, len(r.known)+1)
	if now.Before(r.keepEnd) {
		maps.Copy(next, r.published)
	}
	for _, k := range r.known {
		if k.peer.URL != "" {
			next[k.peer.URL] = k.peer
		}
	}
	next[r.self.URL] = r.self
	r.published = next
	return slices.SortedFunc(maps.Values(next), func(a, b peercache.Peer) int { return cmp.Compare(a.URL, b.URL) })
}
