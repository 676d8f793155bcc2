package consistenthash

// This file makes a table from another one with other nodes. It only saves time: New
// defines the result.

import "slices"

// rerankBelow is the length below which a list that has lost nodes is ranked again, unless
// it has all nodes. chooseOwners needs 4.
//
// With a minimum of 4, lists lack nodes in other zones more often, and these have to be
// searched for: 1,000 nodes in 4 zones took a quarter longer. With 8, each node that leaves
// would cause 8/N of all slots to be ranked, which costs as much as eight joins.
const rerankBelow = 6

// With returns the table for exactly the given nodes. The result is the same as that of
// [New], and the fewer nodes differ from those of t, the less it costs. With does not keep
// the slice and does not change t. It returns t if nothing differs.
//
// A node that joins costs the computation of its own scores. A node that leaves costs none,
// except for slots that have lost several of their stored candidates. A new weight costs as
// much as a leave and a join. A new zone costs no scores.
func (t *Table) With(nodes []Node) *Table {
	ns := normalize(nodes)
	if slices.Equal(ns, t.nodes) {
		return t
	}
	c := newChange(t, ns)
	// Ranking few nodes is faster than merging them into lists. With many nodes, both cost
	// the same if between a fifth and two fifths are new (measured with 20 to 1,000 nodes).
	if len(ns) <= maxCandidates || 4*len(c.joined) > len(ns) {
		return build(ns)
	}
	c.to = newTable(ns)
	c.to.fill(c.rank)
	return c.to
}

// A change is the step from one table to the next.
type change struct {
	from, to *Table
	indexes  []uint16 // index in to of each node of from; none for nodes that left
	joined   []uint16 // nodes that are new in to, in order
}

// newChange returns the step from t to nodes. A node with a new weight counts as one that
// left and one that joined.
func newChange(t *Table, nodes []Node) *change {
	c := &change{from: t, indexes: indexMap(t.nodes, nodes, func(a, b Node) bool { return a.Weight == b.Weight })}
	stayed := make([]bool, len(nodes))
	for _, i := range c.indexes {
		if i != none {
			stayed[i] = true
		}
	}
	for i, ok := range stayed {
		if !ok {
			c.joined = append(c.joined, uint16(i))
		}
	}
	return c
}

// rank sets the candidates of a slot from those that it had.
func (c *change) rank(slot int, key uint64) {
	l := &c.to.candidates[slot]
	n, had := 0, 0
	for _, node := range c.from.candidates[slot] {
		if node == none {
			break
		}
		had++
		if i := c.indexes[node]; i != none {
			l[n] = i
			n++
		}
	}
	// A list that had all nodes still has all that stayed. So it can take all that join
	// while it has room. Other lists are incomplete: a node that ranks after their last one
	// may also rank after a node that is not in the list.
	all := had == len(c.from.nodes)
	for _, node := range c.joined {
		n = c.to.scorer.insert(l, n, key, node, all)
	}
	if n < rerankBelow && n < len(c.to.nodes) {
		c.to.scorer.rank(l, key, 0)
		return
	}
	for ; n < maxCandidates; n++ {
		l[n] = none
	}
}

// insert puts node at its place among the first n of l and returns the new number of nodes.
// A node that ranks after all of them is appended if all is set and there is room.
// Otherwise it is left out.
func (s *scorer) insert(l *candidates, n int, key uint64, node uint16, all bool) int {
	k := n
	for k > 0 && s.outranks(key, node, l[k-1]) {
		k--
	}
	if k == maxCandidates || k == n && !all {
		return n
	}
	n = min(n+1, maxCandidates)
	copy(l[k+1:n], l[k:n-1])
	l[k] = node
	return n
}
