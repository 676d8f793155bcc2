package handoff

import (
	"slices"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/ring"
)

// A plan decides where entries go when one table follows another.
type plan struct {
	from, to *consistenthash.Table
	self     string
	leaving  bool
	wasNode  bool            // self is in from
	stays    map[string]bool // the nodes of to
}

func newPlan(from, to *consistenthash.Table, self string, leaving bool) *plan {
	p := &plan{from: from, to: to, self: self, leaving: leaving, stays: make(map[string]bool)}
	for _, n := range to.Nodes() {
		p.stays[n.ID] = true
	}
	p.wasNode = slices.ContainsFunc(from.Nodes(), func(n consistenthash.Node) bool { return n.ID == self })
	return p
}

// noTargets reports whether there is no other node to send entries to.
func (p *plan) noTargets() bool { return p.to.Len() == 0 || p.to.Len() == 1 && p.stays[p.self] }

// targets returns the peers that should get this process's entry of a key. holders is how many nodes
// hold the entry: the owner and the replicas. Peers that become holders get it. The first of the old
// holders that is still a member sends it, so that it is sent once. A leaving node sends it
// itself. If it was no holder, it sends to all holders, because they may not have the entry yet. If
// it was not even in the old table, it has sent the entry to the old holders already.
func (p *plan) targets(hash uint64, holders int) []string {
	slot := consistenthash.Slot(hash)
	var rooms [2][ring.MaxPreferred]int
	had := p.from.AppendOwners(rooms[0][:0], slot, holders)
	isSelf := func(i int) bool { return p.from.Nodes()[i].ID == p.self }
	switch {
	case !p.leaving:
		first := slices.IndexFunc(had, func(i int) bool { return isSelf(i) || p.stays[p.from.Nodes()[i].ID] })
		if first < 0 || !isSelf(had[first]) {
			return nil
		}
	case p.wasNode && !slices.ContainsFunc(had, isSelf):
		had = nil
	}
	var targets []string
	for _, i := range p.to.AppendOwners(rooms[1][:0], slot, holders) {
		url := p.to.Nodes()[i].ID
		hadIt := slices.ContainsFunc(had, func(i int) bool { return p.from.Nodes()[i].ID == url })
		if url != p.self && !hadIt {
			targets = append(targets, url)
		}
	}
	return targets
}
