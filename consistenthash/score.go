package consistenthash

import (
	"math/bits"
	"slices"
)

// This file ranks the nodes for one slot (a part of the hash space) by rendezvous hashing (Thaler
// and Ravishankar, "Using Name-Based Mappings to Increase Hit Rates", IEEE/ACM Transactions on
// Networking 6(1), 1998).
//
// The hashes of the node and the slot are mixed into one hash, which stands for a fraction u
// between 0 and 1. The node's score for the slot is -log2(u)/weight, and the lowest score is the
// best. A high mixed hash and a high weight therefore both help a node to win. Scores do not depend
// on zones, on other slots, or on the caps that matching.go applies afterwards.
//
// The score is an exponentially distributed waiting time, so the probability that a node has the
// lowest is proportional to its weight. This is the weighted sampling of Efraimidis and Spirakis
// (Information Processing Letters 97(5), 2006), which Schindelhauer and Schomaker use for hashing
// (SPAA 2005).
//
// All machines must compute exactly the same scores, so the arithmetic is in fixed point. Nodes are
// identified by their index in Table.nodes, and a slotHash is the hash of a slot.

const (
	// maxCandidates is how many of a slot's best nodes a table stores. Enforcing the caps hardly
	// ever needs more, and finding owners in other zones needs more only if a zone has few nodes.
	// In those cases, the remaining nodes are ranked on demand.
	maxCandidates = 8

	// noNode is a node index that stands for no node.
	noNode = 1<<16 - 1
)

// candidates lists the best nodes of one slot, the best first. The list that a table stores is
// always a non-empty prefix of the slot's full ranking. Unused elements at the end are noNode.
type candidates [maxCandidates]uint16

// len returns the number of nodes in list.
func (list *candidates) len() int {
	for i, n := range list {
		if n == noNode {
			return i
		}
	}
	return maxCandidates
}

// A rating packs a score into its upper 48 bits and an index into its lower 16. The index is a node
// when nodes compete for a slot, and a slot when slots compete for a node. The lowest rating is the
// best, so the index breaks ties: equal scores are ordered by node ID, or by slot.
type rating uint64

// index returns the node, or the slot, that has this rating.
func (r rating) index() uint16 { return uint16(r) }

// A scorer computes the scores of a table's nodes.
type scorer struct {
	// hashes[i] is the hash of the ID of node i, and weights[i] is its weight.
	hashes  []uint64
	weights []uint8

	// hasEqualWeights is true if all nodes have the same weight, which is the usual case.
	hasEqualWeights bool
}

// newScorer returns a scorer for nodes.
func newScorer(nodes []Node) scorer {
	s := scorer{hashes: make([]uint64, len(nodes)), weights: make([]uint8, len(nodes))}
	for i, n := range nodes {
		s.hashes[i], s.weights[i] = Hash(nodeSeed, n.ID), uint8(n.Weight)
	}
	s.hasEqualWeights = !slices.ContainsFunc(nodes, func(n Node) bool { return n.Weight != nodes[0].Weight })
	return s
}

// rate returns the rating of node for a slot. The rating's index is the node.
func (s *scorer) rate(slotHash uint64, node uint16) rating {
	return score(mix(s.hashes[node]^slotHash), s.weights[node]) | rating(node)
}

// decisiveHashGap is a distance between two mixed hashes that guarantees different scores for two
// nodes of the same weight, whatever that weight is. About 2^31 would be enough, because scores have
// 41 fractional bits, and dividing by the weight loses up to 7 of them
// (TestDistinctHashesHaveDifferentScores).
const decisiveHashGap = 1 << 40

// outranks reports whether node a has a better rating for a slot than node b.
func (s *scorer) outranks(slotHash uint64, a, b uint16) bool {
	hashA, hashB := mix(s.hashes[a]^slotHash), mix(s.hashes[b]^slotHash)
	// With equal weights, the hashes nearly always decide the order, which saves two logarithms.
	if s.weights[a] == s.weights[b] && max(hashA, hashB)-min(hashA, hashB) >= decisiveHashGap {
		return hashA > hashB
	}
	return score(hashA, s.weights[a])|rating(a) < score(hashB, s.weights[b])|rating(b)
}

// rateSlot returns the rating of slot for node. The score is the same as in rate, but the index is
// the slot.
func (s *scorer) rateSlot(slot, node uint16) rating {
	return score(mix(s.hashes[node]^hashSlot(int(slot))), s.weights[node]) | rating(slot)
}

// rankBest fills list with the best nodes for a slot.
func (s *scorer) rankBest(list *candidates, slotHash uint64) {
	if !s.hasEqualWeights || !s.rankByHash(list, slotHash) {
		s.rank(list, slotHash, 0)
	}
}

// rankByHash is a faster form of rank for nodes of equal weight. It orders them by their mixed
// hashes, and so computes no logarithms. It returns false, and leaves list undefined, in the rare
// case that two hashes are too close to decide the order (see decisiveHashGap).
func (s *scorer) rankByHash(list *candidates, slotHash uint64) bool {
	// best holds the best ratings so far, sorted. The last is that of the best node that does not fit
	// into list. A rating here has the inverted hash in place of the score, so the lowest is still
	// the best.
	const worst = 1<<64 - 1 // its index is noNode
	best := [maxCandidates + 1]rating{worst, worst, worst, worst, worst, worst, worst, worst, worst}
	for i, h := range s.hashes {
		r := rating(^mix(h^slotHash))&^(1<<16-1) | rating(i)
		if r > best[maxCandidates] {
			continue
		}
		// Insert r in order, without a branch that the processor could mispredict.
		last := min(i, maxCandidates)
		for k, b := range best[:last] {
			best[k], r = min(b, r), max(b, r)
		}
		best[last] = r
	}
	for i := range min(len(s.hashes), maxCandidates) {
		// The factor of 2 allows for the bits of the hashes that the indexes have replaced.
		if best[i+1]-best[i] < 2*decisiveHashGap {
			return false
		}
	}
	for i := range list {
		list[i] = best[i].index()
	}
	return true
}

// rank fills list with the best nodes for a slot. It ignores nodes whose rating is below minRating.
// Pass 0 to get the start of the ranking, or a node's rating plus 1 to continue after that node.
func (s *scorer) rank(list *candidates, slotHash uint64, minRating rating) {
	// best holds the best ratings so far, sorted. Unused elements have the worst possible rating.
	var best [maxCandidates]rating
	for i := range best {
		best[i] = 1<<64 - 1 // its index is noNode
	}

	// lastHash and lastWeight belong to the last node in best, once best is full.
	var lastHash uint64
	var lastWeight uint8
	weights := s.weights[:len(s.hashes)]
	numBest := 0
	for i, h := range s.hashes {
		h = mix(h ^ slotHash)
		// Skip most nodes without computing a logarithm. This test is where a large table spends
		// its time. A node cannot beat the last one in best unless its hash or its weight is
		// higher. If their scores are equal, the node that was seen first wins.
		if h <= lastHash && weights[i] <= lastWeight {
			continue
		}
		r := score(h, weights[i]) | rating(i)
		if r < minRating || r > best[maxCandidates-1] {
			continue
		}
		// Insert r in order, without a branch that the processor could mispredict.
		numBest = min(numBest+1, maxCandidates)
		for k, b := range best[:numBest] {
			best[k], r = min(b, r), max(b, r)
		}
		if numBest == maxCandidates {
			last := best[maxCandidates-1].index()
			lastHash, lastWeight = mix(s.hashes[last]^slotHash), weights[last]
		}
	}
	for i, r := range best {
		list[i] = r.index()
	}
}

// score returns -log2(hash/2^64)/weight as a rating with index 0. The score is a fixed-point number
// with 41 fractional bits. A lower hash or a lower weight never gives a lower (better) score, and
// rank relies on that.
func score(hash uint64, weight uint8) rating {
	hi, _ := bits.Mul64(minusLog2(hash), inverses[weight])
	return rating(hi &^ (1<<16 - 1))
}

// minusLog2 returns -log2(hash/2^64), which is 64 - log2(hash), with 57 fractional bits. It treats
// the lowest bit of hash as set, because 0 has no logarithm.
//
// The result is interpolated linearly between the 257 entries of log2s. Its error is at most
// 0.000003. For results near 0, which are those that win slots, the error is at most 0.2% of the
// result.
func minusLog2(hash uint64) uint64 {
	hash |= 1
	// Write hash as 2^(63-zeros) * (1+fraction). The result is then zeros + 1 - log2(1+fraction).
	zeros := bits.LeadingZeros64(hash)
	fraction := hash << zeros << 1

	// The top 8 bits of fraction select a table entry, and the other bits say how far to go towards
	// the next entry.
	piece := fraction >> 56
	rise, _ := bits.Mul64(log2s[piece+1]-log2s[piece], fraction<<8)
	return uint64(zeros+1)<<57 - log2s[piece] - rise
}

// log2s[i] is log2(1 + i/256) with 57 fractional bits.
var log2s = func() (t [257]uint64) {
	for i := range t[:256] {
		t[i] = log2(1<<63+uint64(i)<<55) << (57 - 48)
	}
	t[256] = 1 << 57
	return t
}()

// log2 returns the binary logarithm of x/2^63, with 48 fractional bits. x/2^63 must be in [1, 2).
// It computes the entries of log2s. Package math cannot be used for them, because it may round
// differently on another architecture.
//
// It finds one bit at a time (Knuth, The Art of Computer Programming, volume 1, section 1.2.2).
// Squaring a number doubles its logarithm, so the next bit is 1 if the square is 2 or more. In that
// case, the square is halved to bring it back into [1, 2).
func log2(x uint64) (log uint64) {
	for range 48 {
		x, _ = bits.Mul64(x, x) // x now has two integer bits instead of one
		log <<= 1
		if x >= 1<<63 {
			log |= 1 // reading x with one integer bit again halves it
		} else {
			x <<= 1
		}
	}
	return log
}

// inverses[w] is (2^64-1)/w. It lets score divide by a weight with a multiplication.
var inverses = func() (t [maxWeight + 1]uint64) {
	for w := uint64(1); w <= maxWeight; w++ {
		t[w] = (1<<64 - 1) / w
	}
	return t
}()
