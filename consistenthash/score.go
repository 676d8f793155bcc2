package consistenthash

// This file ranks the nodes for one slot by their rendezvous scores. Scores depend on
// weights, but not on caps, zones or other slots.

import "math/bits"

const (
	// maxCandidates is how many of a slot's best nodes a table stores. Caps hardly ever
	// need more. Zones need more only if one of them has few nodes. In these cases the
	// remaining nodes are ranked when they are needed.
	maxCandidates = 8

	// none is the index of no node.
	none = 1<<16 - 1
)

// candidates has the best nodes of a slot, the best first. It has at least the first node
// of the ranking, and no gaps. Unused elements are none.
type candidates [maxCandidates]uint16

// len returns the number of nodes in l.
func (l *candidates) len() int {
	for i, n := range l {
		if n == none {
			return i
		}
	}
	return maxCandidates
}

// A rating is a score in its upper 48 bits and an index in the lower 16. The index is that
// of the node if nodes are compared, and the slot if slots are. The lowest rating is the
// best. Equal scores are ordered by node ID, or by slot.
type rating uint64

// index returns the node, or the slot, that has this rating.
func (r rating) index() uint16 { return uint16(r) }

// A scorer computes scores of nodes. It refers to a node by its index in the order of IDs.
type scorer struct {
	hashes  []uint64 // of the IDs
	weights []uint8
}

// newScorer returns a scorer for nodes.
func newScorer(nodes []Node) scorer {
	s := scorer{hashes: make([]uint64, len(nodes)), weights: make([]uint8, len(nodes))}
	for i, n := range nodes {
		s.hashes[i], s.weights[i] = Hash(nodeSeed, n.ID), uint8(n.Weight)
	}
	return s
}

// rate returns the rating of node for the slot of key.
func (s *scorer) rate(key uint64, node uint16) rating {
	return score(mix(s.hashes[node]^key), s.weights[node]) | rating(node)
}

// distinctHashes is a distance at which two hashes have different scores, with any weight. About 2^31 would be enough:
// scores have 41 bits after the point, and a weight costs 7 of them (TestDistinctHashesHaveDifferentScores).
const distinctHashes = 1 << 40

// outranks reports whether node a has a better rating than node b for the slot of key. If the two have the same weight, their
// hashes nearly always decide that, which saves two logarithms.
func (s *scorer) outranks(key uint64, a, b uint16) bool {
	hashA, hashB := mix(s.hashes[a]^key), mix(s.hashes[b]^key)
	if s.weights[a] == s.weights[b] && max(hashA, hashB)-min(hashA, hashB) >= distinctHashes {
		return hashA > hashB
	}
	return score(hashA, s.weights[a])|rating(a) < score(hashB, s.weights[b])|rating(b)
}

// rateSlot returns the rating of slot for node.
func (s *scorer) rateSlot(slot, node uint16) rating {
	return score(mix(s.hashes[node]^slotKey(int(slot))), s.weights[node]) | rating(slot)
}

// rank sets l to the best nodes for the slot of key. It considers only nodes whose rating
// is from or worse.
func (s *scorer) rank(l *candidates, key uint64, from rating) {
	var best [maxCandidates]rating
	for i := range best {
		best[i] = 1<<64 - 1 // the index of these is none
	}
	// Skip most nodes before the logarithm: this line is the cost of a large table. A node
	// cannot beat the last one of a full list if neither its hash nor its weight is higher.
	// Of equal scores, the first one seen stays.
	var lastHash uint64
	var lastWeight uint8
	weights := s.weights[:len(s.hashes)]
	seen := 0
	for i, h := range s.hashes {
		h = mix(h ^ key)
		if h <= lastHash && weights[i] <= lastWeight {
			continue
		}
		r := score(h, weights[i]) | rating(i)
		if r < from || r > best[maxCandidates-1] {
			continue
		}
		// Insert without a branch that the processor could mispredict.
		seen = min(seen+1, maxCandidates)
		for k, b := range best[:seen] {
			best[k], r = min(b, r), max(b, r)
		}
		if seen == maxCandidates {
			last := best[maxCandidates-1].index()
			lastHash, lastWeight = mix(s.hashes[last]^key), weights[last]
		}
	}
	for i, r := range best {
		l[i] = r.index()
	}
}

// score returns -log2(hash/2^64)/weight as a rating with index 0. It is a fixed-point
// number with 41 bits after the point. It never falls when hash or weight falls; rank
// relies on that.
func score(hash uint64, weight uint8) rating {
	hi, _ := bits.Mul64(minusLog2(hash), inverses[weight])
	return rating(hi &^ (1<<16 - 1))
}

// minusLog2 returns 64 - log2(hash) in fixed point, with 57 bits after the point. The last
// bit of hash is treated as set, since 0 has no logarithm. The result is interpolated
// linearly between 257 values for each power of two. Its error is at most 0.000003; near 0,
// where slots are won, it is at most 0.2 % of the result.
func minusLog2(hash uint64) uint64 {
	hash |= 1
	zeros := bits.LeadingZeros64(hash)
	fraction := hash << zeros << 1 // the mantissa's bits after the point
	piece := fraction >> 56
	rise, _ := bits.Mul64(log2s[piece+1]-log2s[piece], fraction<<8)
	return uint64(zeros+1)<<57 - log2s[piece] - rise
}

// log2s[i] is log2(1 + i/256) with 57 bits after the point.
var log2s = func() (t [257]uint64) {
	for i := range t[:256] {
		t[i] = log2(1<<63+uint64(i)<<55) << (57 - 48)
	}
	t[256] = 1 << 57
	return t
}()

// log2 returns the binary logarithm of x/2^63, which is at least 1 and less than 2, with 48
// bits after the point. Squaring doubles the logarithm, so each overflow beyond 2 is its
// next bit (the digit-by-digit method, Knuth, The Art of Computer Programming, volume 1,
// section 1.2.2). Package math is not used for these few values, because it may round
// differently on another architecture.
func log2(x uint64) (log uint64) {
	for range 48 {
		x, _ = bits.Mul64(x, x) // now there are two bits before the point
		log <<= 1
		if x >= 1<<63 {
			log |= 1
		} else {
			x <<= 1
		}
	}
	return log
}

// inverses[w] is (2^64-1)/w, so that a multiplication divides by a weight.
var inverses = func() (t [maxWeight + 1]uint64) {
	for w := uint64(1); w <= maxWeight; w++ {
		t[w] = (1<<64 - 1) / w
	}
	return t
}()
