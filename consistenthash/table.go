package consistenthash

// This file has the table: how it is made from nodes, and its accessors. Scores, caps and
// zones have their own files, and so has making a table from another one.

import (
	"cmp"
	"runtime"
	"slices"

	"golang.org/x/sync/errgroup"
)

const (
	maxWeight = 100

	// MaxNodes is the maximum number of nodes of a [Table]. If there are more, [New]
	// ignores those with the highest IDs. The limit bounds the cost of a flood of invented
	// nodes to about a second. It leaves each node at least 16 slots on average.
	MaxNodes = 4096
)

// A Node is a member that owns slots.
type Node struct {
	// ID identifies the node. Slots depend only on IDs and weights, so a node that returns
	// with the same ID gets its slots back.
	ID string

	// Zone is the node's location. The owners of a slot are in different zones as far as
	// possible. All nodes with an empty Zone are in the same zone.
	Zone string

	// Weight is the node's share relative to others, from 1 to 100. Lower values mean 1,
	// higher ones 100.
	Weight int
}

// A Table assigns slots to nodes. It is immutable and safe for concurrent use. The zero
// Table has no nodes. A Table takes about 1.5 MiB, whatever the number of nodes.
type Table struct {
	nodes  []Node // sorted by ID
	scorer scorer
	zoning zoning
	counts []int32 // slots owned, by node
	digest uint64

	// Both are nil if there are no nodes.
	candidates *[Slots]candidates
	owners     *[Slots]owners

	// firsts has the first owner of each slot again, in 1<<width bits: as few as the number of
	// nodes allows. For up to 16 nodes that is 32 KiB at most, where owners has 512. So Owner
	// seldom waits for main memory.
	firsts []uint16
	width  uint
}

// New returns the table for the given nodes. It does not depend on their order or on the
// machine. New does not keep the slice.
//
// New accepts any nodes, because they may come from the network:
//
//   - It ignores nodes without an ID.
//   - Of several nodes with the same ID, it uses the one with the highest weight, and of
//     these the one with the lowest zone.
//   - It limits weights to their range.
//   - It ignores nodes beyond [MaxNodes].
//
// New takes a few milliseconds for a few nodes, and longer for more. It uses all available
// processors, except one if there are more than 16 nodes. [Table.With] is faster if few nodes have changed.
func New(nodes []Node) *Table { return build(normalize(nodes)) }

// normalize returns the nodes of a table, sorted by ID. New documents the rules.
func normalize(nodes []Node) []Node {
	ns := make([]Node, 0, len(nodes))
	for _, n := range nodes {
		if n.ID != "" {
			n.Weight = min(max(n.Weight, 1), maxWeight)
			ns = append(ns, n)
		}
	}
	slices.SortFunc(ns, func(a, b Node) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(b.Weight, a.Weight), cmp.Compare(a.Zone, b.Zone))
	})
	ns = slices.CompactFunc(ns, func(a, b Node) bool { return a.ID == b.ID })
	return slices.Clip(ns[:min(len(ns), MaxNodes)])
}

// build returns the table of normalized nodes.
func build(nodes []Node) *Table {
	t := newTable(nodes)
	t.fill(func(slot int, key uint64) { t.scorer.rank(&t.candidates[slot], key, 0) })
	return t
}

// newTable returns a table of normalized nodes, without owners.
func newTable(nodes []Node) *Table {
	t := &Table{nodes: nodes, scorer: newScorer(nodes), zoning: newZoning(nodes)}
	if len(nodes) > 0 {
		t.candidates, t.owners = new([Slots]candidates), new([Slots]owners)
	}
	return t
}

// fill computes the owners and the digest. It calls rank from several goroutines. rank sets
// the candidates of a slot to at least the first storedOwners nodes of its ranking, or to
// all nodes if there are fewer.
func (t *Table) fill(rank func(slot int, key uint64)) {
	if len(t.nodes) == 0 {
		return
	}
	// Caps affect very few slots: make the first candidate the owner of each slot, and
	// correct the few others afterwards.
	eachSlot(workersFor(len(t.nodes)), func(from, to int) {
		for slot := from; slot < to; slot++ {
			key := slotKey(slot)
			rank(slot, key)
			l := &t.candidates[slot]
			t.owners[slot] = t.chooseOwners(l[0], l, key)
		}
	})
	counts, moved := match(&t.scorer, t.nodes, t.candidates)
	t.counts = counts
	for _, p := range moved {
		t.owners[p.slot] = t.chooseOwners(p.node, &t.candidates[p.slot], slotKey(p.slot))
	}
	t.packFirsts()
	t.digest = t.computeDigest()
}

// packFirsts sets firsts and width.
func (t *Table) packFirsts() {
	for len(t.nodes) > 1<<(1<<t.width) {
		t.width++
	}
	t.firsts = make([]uint16, Slots<<t.width/16)
	for slot := range uint(Slots) {
		bit := slot << t.width
		t.firsts[bit/16] |= t.owners[slot][0] << (bit % 16)
	}
}

// smallTable is the number of nodes up to which a table is built on all processors. Such a
// table takes a few milliseconds, and a join of a small cluster waits for several.
const smallTable = 16

// workersFor returns how many goroutines build a table of so many nodes. A large table leaves
// one processor to the rest of the program.
//
// That matters on a machine that is short of CPU time. There the operating system lets a busy
// thread wait for hundreds of milliseconds, and the thread keeps its Go processor meanwhile.
// Without a free processor, the process would not answer the probes of gossip. Its peers would
// drop it and take it back, and each of them would build two more tables
// (TestLargeTableLeavesOneProcessorFree).
func workersFor(nodes int) int {
	processors := runtime.GOMAXPROCS(0)
	if nodes <= smallTable {
		return processors
	}
	return max(processors-1, 1)
}

// eachSlot calls run for ranges that cover all slots, on so many goroutines at a time. It
// returns when all calls have returned.
func eachSlot(workers int, run func(from, to int)) {
	// Ranges of this size take 0.1 ms or more. There are enough of them to balance the load
	// if some processors are busy with other work.
	const size = 4096
	if workers == 1 {
		run(0, Slots)
		return
	}
	var g errgroup.Group
	g.SetLimit(workers)
	for from := 0; from < Slots; from += size {
		g.Go(func() error {
			run(from, from+size)
			return nil
		})
	}
	_ = g.Wait() // run returns no errors
}

// Nodes returns the nodes of t, sorted by ID, with weights in their range. Other methods
// return indexes into this slice. The slice belongs to the table: do not modify it.
func (t *Table) Nodes() []Node { return t.nodes }

// Len returns the number of nodes.
func (t *Table) Len() int { return len(t.nodes) }

// Owner returns the first owner of slot as an index into [Table.Nodes], or -1 if there are
// no nodes. The slot must be from 0 to [Slots]-1, as returned by [Slot].
func (t *Table) Owner(slot int) int {
	if t.owners == nil {
		return -1
	}
	bit := uint(slot) << t.width
	return int(t.firsts[bit/16]>>(bit%16)) & (1<<(1<<t.width) - 1)
}

// Share returns the fraction of all slots, from 0 to 1, whose first owner is the node with
// this ID. It returns 0 if there is no such node.
func (t *Table) Share(id string) float64 {
	i, ok := t.index(id)
	if !ok {
		return 0
	}
	return float64(t.counts[i]) / Slots
}

// index returns the index in t.nodes of the node with this ID.
func (t *Table) index(id string) (int, bool) {
	return slices.BinarySearchFunc(t.nodes, id, func(n Node, id string) int { return cmp.Compare(n.ID, id) })
}
