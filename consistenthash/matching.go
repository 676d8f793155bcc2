package consistenthash

import "slices"

// This file chooses the first owner of each slot so that no node gets too many slots.
//
// Each slot ranks the nodes by score, and the table stores the best few as the slot's candidates
// (see score.go). If every slot went to its best candidate, chance would give the busiest of 100
// nodes 10% more than its share, and the busiest of 1,000 nodes 40% more. Each node therefore has a
// cap, which is enforced by deferred acceptance (Gale and Shapley, "College Admissions and the
// Stability of Marriage", American Mathematical Monthly 69(1), 1962): a slot proposes to the nodes
// in the order of its ranking, and a full node keeps the slots with the best scores and rejects the
// others. The result does not depend on the order of the proposals.
//
// A rating is a score combined with the index of a node or slot. Lower ratings are better.

// caps returns the maximum number of slots for each node. That is 1.05 times the node's fair share
// by weight, rounded down, or 1.15 times if the share is below 256 slots. Small shares get a wider
// margin because they vary more by chance, so a tighter cap would reject many first choices.
//
// A cap is never less than the fair share rounded up. The caps therefore add up to at least Slots,
// and every slot gets an owner.
func caps(nodes []Node) []int32 {
	totalWeight := 0
	for _, n := range nodes {
		totalWeight += n.Weight
	}
	limits := make([]int32, len(nodes))
	for i, n := range nodes {
		scaledShare := Slots * n.Weight // the fair share times totalWeight
		percent := 115
		if scaledShare >= 256*totalWeight {
			percent = 105
		}
		// Computing in twentieths instead of hundredths keeps the products below 2^31.
		withMargin := scaledShare * (percent / 5) / (20 * totalWeight)
		roundedUp := (scaledShare + totalWeight - 1) / totalWeight
		limits[i] = int32(min(max(withMargin, roundedUp), Slots))
	}
	return limits
}

// A placement gives the first owner of a slot that its best candidate rejected.
type placement struct {
	slot int
	node uint16
}

// A matching holds the state of one run of deferred acceptance.
type matching struct {
	scorer     *scorer
	candidates *[Slots]candidates

	// caps[node] is how many slots the node may hold, and counts[node] is how many it holds now.
	caps   []int32
	counts []int32

	// rejections[slot] is how many nodes have rejected the slot. It is also the position, in the
	// slot's ranking, of the node that holds the slot or that the slot is about to propose to.
	rejections []uint16

	// beyondList[slot] continues the slot's ranking after its stored candidates. It is computed
	// piece by piece, and only for slots that all their candidates have rejected.
	beyondList map[uint16][]uint16

	// The slots that a node holds are in held[node], unordered, until the node has to reject one.
	// From then on they are in heaps[node], a max-heap with the worst slot on top.
	held  [][]uint16
	heaps [][]rating
}

// match assigns the slots to nodes, given the candidates of each slot. It returns how many slots
// each node owns, and the slots that did not go to their best candidate, in increasing order.
func match(s *scorer, nodes []Node, lists *[Slots]candidates) ([]int32, []placement) {
	m := matching{scorer: s, candidates: lists, caps: caps(nodes), counts: make([]int32, len(nodes))}
	for i := range lists {
		m.counts[lists[i][0]]++
	}
	// If the first choices exceed no cap, they are already the result.
	for i, n := range m.counts {
		if n > m.caps[i] {
			return m.counts, m.run()
		}
	}
	return m.counts, nil
}

// run makes nodes reject slots until none exceeds its cap, and returns the slots that moved. Every
// slot ends up with an owner, because it proposes to each node at most once, and the caps add up to
// at least Slots.
func (m *matching) run() []placement {
	m.rejections = make([]uint16, Slots)
	m.beyondList = make(map[uint16][]uint16)
	m.heaps = make([][]rating, len(m.caps))
	m.assignFirstChoices()

	// Each node that is over its cap rejects its worst slots. They are at the start of its heap,
	// which is still sorted, so the part that remains is a valid heap too.
	var rejected []uint16
	for i := range m.heaps {
		node := uint16(i)
		if m.counts[node] <= m.caps[node] {
			continue
		}
		heap := m.buildHeap(node)
		excess := m.counts[node] - m.caps[node]
		for _, r := range heap[:excess] {
			rejected = append(rejected, r.index())
		}
		m.heaps[node], m.counts[node] = heap[excess:], m.caps[node]
	}

	// Each rejected slot proposes to its next node, which may reject it or another slot in turn.
	// The result does not depend on the order, so take the last slot, which is cheapest.
	for len(rejected) > 0 {
		slot := rejected[len(rejected)-1]
		rejected = rejected[:len(rejected)-1]
		m.rejections[slot]++
		if loser, ok := m.propose(slot, m.currentCandidate(slot)); ok {
			rejected = append(rejected, loser)
		}
	}

	var moved []placement
	for slot, position := range m.rejections {
		if position > 0 {
			moved = append(moved, placement{slot, m.currentCandidate(uint16(slot))})
		}
	}
	return moved
}

// assignFirstChoices fills m.held by giving each slot to its best candidate, regardless of caps.
// m.counts must already count these slots.
func (m *matching) assignFirstChoices() {
	m.held = make([][]uint16, len(m.counts))
	// The lists of all nodes share one array. Each list's capacity is limited, so that a later
	// append cannot overwrite the next node's list.
	backing := make([]uint16, Slots)
	for i, n := range m.counts {
		m.held[i], backing = backing[:0:n], backing[n:]
	}
	for slot := range m.candidates {
		node := m.candidates[slot][0]
		m.held[node] = append(m.held[node], uint16(slot))
	}
}

// buildHeap takes the slots of node out of m.held and returns their ratings. They are sorted with
// the worst first, which makes them a valid max-heap.
func (m *matching) buildHeap(node uint16) []rating {
	heap := make([]rating, len(m.held[node]))
	for i, slot := range m.held[node] {
		heap[i] = m.scorer.rateSlot(slot, node)
	}
	m.held[node] = nil
	slices.Sort(heap)
	slices.Reverse(heap)
	return heap
}

// currentCandidate returns the first node in the ranking of slot that has not rejected it.
func (m *matching) currentCandidate(slot uint16) uint16 {
	position, list := int(m.rejections[slot]), &m.candidates[slot]
	if position < maxCandidates && list[position] != noNode {
		return list[position]
	}

	// All stored candidates have rejected the slot, so continue in beyondList. If that is used up
	// too, extend it with the nodes that rank after the last known one.
	numStored := list.len()
	extra := m.beyondList[slot]
	if position-numStored == len(extra) {
		last := list[numStored-1]
		if len(extra) > 0 {
			last = extra[len(extra)-1]
		}
		var next candidates
		slotHash := hashSlot(int(slot))
		m.scorer.rank(&next, slotHash, m.scorer.rate(slotHash, last)+1)
		extra = append(extra, next[:next.len()]...)
		m.beyondList[slot] = extra
	}
	return extra[position-numStored]
}

// propose offers slot to node. A node that has room accepts it. A full node rejects the worst of
// its slots, which may be the new one, and propose returns that slot and true.
func (m *matching) propose(slot, node uint16) (loser uint16, rejected bool) {
	if m.counts[node] < m.caps[node] {
		m.counts[node]++
		m.held[node] = append(m.held[node], slot)
		return 0, false
	}
	if m.heaps[node] == nil {
		m.heaps[node] = m.buildHeap(node)
	}
	heap, r := m.heaps[node], m.scorer.rateSlot(slot, node)
	if r > heap[0] {
		return slot, true
	}
	loser = heap[0].index()
	replaceTop(heap, r)
	return loser, true
}

// replaceTop replaces the top of a max-heap, which is its worst rating, with r. It then sifts r
// down to restore the heap order.
func replaceTop(heap []rating, r rating) {
	i := 0
	for {
		child := 2*i + 1
		if child >= len(heap) {
			break
		}
		if child+1 < len(heap) && heap[child+1] > heap[child] {
			child++
		}
		if r > heap[child] {
			break
		}
		heap[i], i = heap[child], child
	}
	heap[i] = r
}
