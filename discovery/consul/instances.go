package consul

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strconv"

	"github.com/hashicorp/consul/api"
	"github.com/peercache/peercache"
)

// This file converts between a node and the metadata of its instance. The
// address and port of the instance repeat those of the URL, for people and for
// DNS.

const (
	metaURL    = "url"
	metaZone   = "zone"
	metaWeight = "weight"
)

func metaOf(p peercache.Peer) map[string]string {
	return map[string]string{metaURL: p.URL, metaZone: p.Zone, metaWeight: strconv.Itoa(p.Weight)}
}

// instanceMeta is the part of an instance that describes its node.
type instanceMeta struct{ id, url, zone, weight string }

// instances converts Consul's answers to peers. It keeps the results for the
// last answer, so that each instance is parsed, and logged if it is invalid,
// only once while it is listed.
type instances struct {
	logger *slog.Logger
	parsed map[instanceMeta]parsedPeer
}

type parsedPeer struct {
	peer peercache.Peer
	err  error
}

// peers returns the healthy nodes by URL. Several instances may have the same
// URL, for example after a process has moved to another agent. The latest
// registration wins, so that all processes choose the same one.
func (in *instances) peers(entries []*api.ServiceEntry) map[string]peercache.Peer {
	parsed := make(map[instanceMeta]parsedPeer, len(entries))
	peers := make(map[string]peercache.Peer, len(entries))
	latest := make(map[string]*api.AgentService, len(entries))
	for _, entry := range entries {
		if entry == nil || entry.Service == nil || unhealthy(entry) != nil {
			continue
		}
		s := entry.Service
		c := instanceMeta{s.ID, s.Meta[metaURL], s.Meta[metaZone], s.Meta[metaWeight]}
		v, known := in.parsed[c]
		if !known {
			if v.peer, v.err = c.peer(); v.err != nil {
				in.logger.Warn("peercache: consul: ignoring an instance of the service that is not a node",
					"instance", s.ID, "address", s.Address, "err", v.err)
			}
		}
		parsed[c] = v
		if v.err != nil {
			continue
		}
		if other := latest[v.peer.URL]; other != nil &&
			cmp.Or(cmp.Compare(s.ModifyIndex, other.ModifyIndex), cmp.Compare(s.ID, other.ID)) < 0 {
			continue
		}
		latest[v.peer.URL], peers[v.peer.URL] = s, v.peer
	}
	in.parsed = parsed
	return peers
}

// peer returns the instance's node in the form that SetPeers accepts. A single
// invalid peer would make SetPeers reject the whole list. So peer validates
// with the same code: it creates a node and drops it. That takes less than a
// millisecond, once for each instance.
func (c instanceMeta) peer() (peercache.Peer, error) {
	// Without a host, NewNode would use the address of this machine. The error
	// does not quote the URL, which may have a password.
	u, err := url.Parse(c.url)
	if err != nil || u.Hostname() == "" {
		return peercache.Peer{}, errors.New("peercache: the metadata has no well-formed URL with a host")
	}
	weight := 1
	if c.weight != "" {
		if weight, err = strconv.Atoi(c.weight); err != nil {
			return peercache.Peer{}, fmt.Errorf("peercache: weight: %w", err)
		}
	}
	node, err := peercache.NewNode(c.url, &peercache.NodeOptions{Insecure: true, Zone: c.zone, Weight: weight})
	if err != nil {
		return peercache.Peer{}, err
	}
	return node.Self(), nil
}
