package groupcache

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/protoadapt"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/consistenthash"
)

// A PeerPicker finds the process that owns a key. Only [NoPeers] and [HTTPPool] are PeerPickers, because the cluster
// decides about owners.
type PeerPicker interface {
	// PickPeer returns the owner of a key and true, or nil and false if this process is the owner.
	PickPeer(key string) (peer ProtoGetter, ok bool)

	useNoPeersOrHTTPPool() // the compiler shows this name to programs with a picker of their own
}

// A ProtoGetter gets values that another process owns.
type ProtoGetter interface {
	// Get is [Group.Get] for the group and the key of in. Pass a *GetRequest and a *GetResponse of
	// github.com/golang/groupcache/groupcachepb. The group must exist in this process too.
	Get(ctx context.Context, in ProtoRequest, out protoadapt.MessageV1) error
}

// A ProtoRequest names a value, as the *GetRequest of groupcachepb does.
type ProtoRequest interface {
	GetGroup() string
	GetKey() string
}

// NoPeers is for processes that share nothing.
type NoPeers struct{}

// PickPeer returns nil and false.
func (NoPeers) PickPeer(string) (peer ProtoGetter, ok bool) { return nil, false }

func (NoPeers) useNoPeersOrHTTPPool() {}

// RegisterPeerPicker declares that the process has no peers, which is also the default. It never calls its
// argument. A process may call only one of RegisterPeerPicker and NewHTTPPool: the second call panics.
func RegisterPeerPicker(func() PeerPicker) { process.newPool("", nil) }

// RegisterPerGroupPeerPicker is RegisterPeerPicker with a function that gets the name of a group.
func RegisterPerGroupPeerPicker(func(groupName string) PeerPicker) { process.newPool("", nil) }

// PickPeer returns the process that owns a key and true, or nil and false if that is this process. All
// processes with the same peers and groups pick the same one. The peer prints as its URL.
//
// A key has a different owner in each group, and PickPeer returns its owner in the group whose name sorts
// first. The peer's Get still works for every group, because it asks the real owner, as [Group.Get] does.
func (p *HTTPPool) PickPeer(key string) (peer ProtoGetter, ok bool) {
	node := p.node.Load()
	if node == nil {
		return nil, false
	}
	owner := p.registry.owner(node, key)
	if owner == "" || owner == node.Self().URL {
		return nil, false
	}
	return pickedPeer{p.registry, owner}, true
}

func (*HTTPPool) useNoPeersOrHTTPPool() {}

// owner returns the URL of a key's owner, or "" if there is none.
func (r *registry) owner(node *peercache.Node, key string) (url string) {
	if g := r.firstGroup(); g != nil {
		return g.cache().Owner(key)
	}
	// Programs also use a pool without groups, to divide work. This is rendezvous hashing.
	var best uint64
	for _, peer := range node.Peers() {
		if score := consistenthash.Hash(consistenthash.Seed(peer.URL), key); score >= best {
			url, best = peer.URL, score
		}
	}
	return url
}

func (r *registry) firstGroup() *Group {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.groups) == 0 {
		return nil
	}
	return r.groups[slices.Min(slices.Collect(maps.Keys(r.groups)))]
}

type pickedPeer struct {
	registry *registry
	url      string
}

func (p pickedPeer) String() string { return p.url }

func (p pickedPeer) Get(ctx context.Context, in ProtoRequest, out protoadapt.MessageV1) error {
	g := p.registry.group(in.GetGroup())
	if g == nil {
		return fmt.Errorf("groupcache: this process has no group %q: call NewGroup in every process", in.GetGroup())
	}
	var value string
	if err := g.Get(ctx, in.GetKey(), StringSink(&value)); err != nil {
		return err
	}
	// The response is filled through its encoding, so that this module does not depend on groupcache.
	const valueField = 1
	response := protowire.AppendString(protowire.AppendTag(nil, valueField, protowire.BytesType), value)
	return ProtoSink(out).SetBytes(response)
}
