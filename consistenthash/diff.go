package consistenthash

import "iter"

// This file compares tables, which assign the slots of the hash space to nodes. Digest summarizes a
// table in one number, so that processes can check cheaply that they agree. Diff lists the slots
// whose first owner differs between two tables.

// Digest returns a number that identifies the nodes, weights, zones and owners of a table.
// It is the same on every machine. Tables that differ have different digests, except by a
// rare coincidence. The digest is 0 if there are no nodes.
func (t *Table) Digest() uint64 { return t.digest }

// computeDigest hashes a table's nodes, of which there must be some, and the owners of every slot.
func computeDigest(nodes []Node, all *[Slots]owners) uint64 {
	var nodesHash uint64
	for _, n := range nodes {
		// Hashing each string before mixing distinguishes {"ab", "c"} from {"a", "bc"}.
		nodesHash = mix(nodesHash*gamma + Hash(nodeSeed, n.ID))
		nodesHash = mix(nodesHash*gamma + Hash(nodeSeed, n.Zone))
		nodesHash = mix(nodesHash*gamma + uint64(n.Weight))
	}
	var ownersHash uint64
	for slot := range all {
		ownersHash += mix(all[slot].bits() + uint64(slot)*gamma)
	}
	return mix(nodesHash + ownersHash)
}

// A Move describes a slot whose first owner has changed. From and To are the IDs of the old and the
// new owner. An ID is empty if the corresponding table has no nodes.
type Move struct {
	Slot     int
	From, To string
}

// Diff returns an iterator over the slots whose first owner in t differs from their first owner in
// old, in increasing order. Owners are compared by ID. A nil old is treated as a table without nodes.
func (t *Table) Diff(old *Table) iter.Seq[Move] {
	if old == nil {
		old = new(Table)
	}
	return func(yield func(Move) bool) {
		if t == old || t.Len() == 0 && old.Len() == 0 {
			return
		}
		// A node may have different indexes in the two tables. Translating the indexes once is
		// faster than comparing IDs for each of the 65,536 slots.
		newIndexes := indexMap(old.nodes, t.nodes, alwaysSame)
		for slot := range Slots {
			from, to := old.Owner(slot), t.Owner(slot) // -1 if the table has no nodes
			if from >= 0 && int(newIndexes[from]) == to {
				continue
			}
			m := Move{Slot: slot}
			if from >= 0 {
				m.From = old.nodes[from].ID
			}
			if to >= 0 {
				m.To = t.nodes[to].ID
			}
			if !yield(m) {
				return
			}
		}
	}
}

// indexMap translates node indexes between two slices that are sorted by ID. Element i of the
// result is the index in to of the node with the ID of from[i]. It is noNode if there is no such
// node, or if same returns false for the two nodes.
func indexMap(from, to []Node, same func(a, b Node) bool) []uint16 {
	indexes := make([]uint16, len(from))
	j := 0
	for i, n := range from {
		for j < len(to) && to[j].ID < n.ID {
			j++
		}
		indexes[i] = noNode
		if j < len(to) && to[j].ID == n.ID && same(n, to[j]) {
			indexes[i] = uint16(j)
		}
	}
	return indexes
}

// alwaysSame makes indexMap match nodes by ID alone, whatever their weights and zones.
func alwaysSame(Node, Node) bool { return true }
