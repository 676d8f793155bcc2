package consistenthash

import "slices"

// This file chooses the owners of a slot that follow its first owner. They hold replicas and take
// over after failures, so they should be in different zones.
//
// Each slot ranks all nodes by score, and the table stores the best few as the slot's candidates
// (see score.go). The next owner is always the best-ranked node in a zone that has no owner of the
// slot yet. Once every zone has one, the remaining nodes follow in the order of the ranking.
//
// Nodes are identified by their index in Table.nodes, and a slotHash is the hash of a slot.

// storedOwners is how many owners a table stores for each slot: the first owner, two replicas, and
// the one after them. Further owners are computed on demand.
const storedOwners = 4

// owners lists the stored owners of one slot, in order. Unused elements are noNode.
type owners [storedOwners]uint16

// bits returns the four owners as one number, with the first owner in the lowest 16 bits.
func (o *owners) bits() uint64 {
	return uint64(o[0]) | uint64(o[1])<<16 | uint64(o[2])<<32 | uint64(o[3])<<48
}

// A zoning records which nodes are in which zone. It numbers the zones from 0.
type zoning struct {
	// zoneOf[node] is the zone that the node is in.
	zoneOf []uint16

	// members[zone] lists the nodes in the zone.
	members [][]uint16
}

// newZoning groups nodes by zone.
func newZoning(nodes []Node) zoning {
	z := zoning{zoneOf: make([]uint16, len(nodes))}
	zoneByName := make(map[string]uint16)
	for i, n := range nodes {
		zone, ok := zoneByName[n.Zone]
		if !ok {
			zone = uint16(len(z.members))
			zoneByName[n.Zone] = zone
			z.members = append(z.members, nil)
		}
		z.zoneOf[i] = zone
		z.members[zone] = append(z.members[zone], uint16(i))
	}
	return z
}

// isCovered reports whether any of the chosen nodes is in zone.
func (z *zoning) isCovered(chosen []uint16, zone uint16) bool {
	for _, n := range chosen {
		if z.zoneOf[n] == zone {
			return true
		}
	}
	return false
}

// chooseOwners sets chosen to the owners to store for a slot, given its first owner and its list of
// candidates.
func (t *Table) chooseOwners(chosen *owners, first uint16, list *candidates, slotHash uint64) {
	// With a single zone, and the best candidate as first owner, the owners are just the ranking.
	if len(t.zoning.members) == 1 && first == list[0] {
		*chosen = owners(list[:storedOwners])
		return
	}
	*chosen = owners{first, noNode, noNode, noNode}
	n := t.addOtherZones(chosen, list, slotHash)

	// Fill the remaining positions with the best candidates that are not yet owners. The list is
	// long enough for that: it has at least storedOwners nodes, or else all nodes.
	for _, node := range list {
		if n == storedOwners || node == noNode {
			break
		}
		if !slices.Contains(chosen[:n], node) {
			chosen[n] = node
			n++
		}
	}
}

// addOtherZones adds owners to chosen, which must hold only the first owner. It adds the best node
// of one new zone after another, until every zone has an owner or chosen is full. It returns the
// number of owners in chosen.
func (t *Table) addOtherZones(chosen *owners, list *candidates, slotHash uint64) int {
	n, wanted := 1, min(storedOwners, len(t.zoning.members))
	for _, node := range list {
		if n == wanted || node == noNode {
			break
		}
		if !t.zoning.isCovered(chosen[:n], t.zoning.zoneOf[node]) {
			chosen[n] = node
			n++
		}
	}
	// If owners are still missing, all candidates are in zones that already have one. Search the
	// nodes that are not in the list.
	for ; n < wanted; n++ {
		chosen[n] = t.bestInNewZone(chosen[:n], slotHash)
	}
	return n
}

// bestInNewZone returns the slot's best-ranked node among the zones that contain none of the chosen
// nodes. There must be such a zone.
func (t *Table) bestInNewZone(chosen []uint16, slotHash uint64) uint16 {
	best := rating(1<<64 - 1) // lower ratings are better
	for zone, members := range t.zoning.members {
		if t.zoning.isCovered(chosen, uint16(zone)) {
			continue
		}
		for _, node := range members {
			best = min(best, t.scorer.rate(slotHash, node))
		}
	}
	return best.index()
}

// AppendOwners appends the first n owners of slot to dst and returns the extended slice. If
// there are fewer than n nodes, it appends all of them. Owners are indexes into
// [Table.Nodes], each at most once. The slot must be from 0 to [Slots]-1, as returned by
// [Slot].
//
// The first owner is the one that [Table.Owner] returns. The others follow in the order of the
// slot's ranking, except that nodes in zones without an owner come first, until every zone has one.
//
// If n is at most 4, the owners are copied from the table. For a larger n, AppendOwners ranks all
// nodes, which takes microseconds and allocates.
func (t *Table) AppendOwners(dst []int, slot, n int) []int {
	n = min(n, len(t.nodes))
	if n <= 0 {
		return dst
	}
	if n <= storedOwners {
		for k := range n {
			dst = append(dst, t.owners.get(slot, k))
		}
		return dst
	}
	return t.appendRanked(dst, slot, n)
}

// appendRanked appends the first n owners of slot to dst, and computes them by ranking all nodes.
// n must be between 1 and the number of nodes.
func (t *Table) appendRanked(dst []int, slot, n int) []int {
	// Rank all nodes except the first owner, which is already known.
	slotHash, first := hashSlot(slot), uint16(t.Owner(slot))
	ranking := make([]rating, 0, len(t.nodes))
	for i := range t.nodes {
		if node := uint16(i); node != first {
			ranking = append(ranking, t.scorer.rate(slotHash, node))
		}
	}
	slices.Sort(ranking)

	// Append the first owner, and then the best node of each other zone. From here on, n is the
	// number of owners that are still missing.
	dst = append(dst, int(first))
	n--
	hasOwner := make([]bool, len(t.zoning.members))
	hasOwner[t.zoning.zoneOf[first]] = true
	skipped := ranking[:0]
	for _, r := range ranking {
		if zone := t.zoning.zoneOf[r.index()]; n > 0 && !hasOwner[zone] {
			hasOwner[zone] = true
			dst = append(dst, int(r.index()))
			n--
			continue
		}
		skipped = append(skipped, r)
	}

	// Fill up with the best of the nodes that were skipped.
	for _, r := range skipped[:n] {
		dst = append(dst, int(r.index()))
	}
	return dst
}
