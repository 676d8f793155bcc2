package consistenthash

import (
	"math/big"
	"math/rand/v2"
	"testing"
)

// unmix is the inverse of mix.
func unmix(x uint64) uint64 {
	inverse := func(factor uint64) uint64 {
		return new(big.Int).ModInverse(new(big.Int).SetUint64(factor), new(big.Int).Lsh(big.NewInt(1), 64)).Uint64()
	}
	x = (x ^ x>>31 ^ x>>62) * inverse(0x94d049bb133111eb)
	x = (x ^ x>>27 ^ x>>54) * inverse(0xbf58476d1ce4e5b9)
	return x ^ x>>30 ^ x>>60
}

// Two close hashes can have the same score. The lower index then wins, even with the lower hash.
// Real nodes are hardly ever that close, so this test chooses the hashes.
func TestRankBestAgreesWithScoresForCloseHashes(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for range 3000 {
		nodes := numbered(2 + random.IntN(14))
		weight := 1 + random.IntN(maxWeight)
		for i := range nodes {
			nodes[i].Weight = weight
		}
		s, slotHash := newScorer(nodes), random.Uint64()
		pair := random.Perm(len(nodes))
		near := mix(s.hashes[pair[0]]^slotHash) + random.Uint64N(1<<random.IntN(44))
		s.hashes[pair[1]] = unmix(near) ^ slotHash
		if mix(s.hashes[pair[1]]^slotHash) != near {
			t.Fatal("unmix does not invert mix")
		}
		var got, want candidates
		s.rankBest(&got, slotHash)
		s.rank(&want, slotHash, 0)
		if got != want {
			t.Fatalf("nodes %d and %d of %d are close: the ranking is %v, want %v", pair[0], pair[1], len(nodes), got, want)
		}
	}
}
