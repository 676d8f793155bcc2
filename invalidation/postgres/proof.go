package postgres

import (
	"crypto/sha256"
	"fmt"
	"hash/fnv"
	"hash/maphash"
	"slices"
	"strconv"
)

// A proof says that a Follower has removed the changes of one table from one cache. It has only
// hashes, so that it fits into a notification, which every role can read.
type proof struct {
	Pair   string   // of the table's name and the cache's name
	Owners []uint64 // see ownersOf
}

// A namedCache is a Cache that the Followers of different processes can recognize.
type namedCache interface{ Name() string }

// proofs returns a proof for each pair of a table and one of caches that has a name.
func (f *Follower) proofs(caches []Cache) (proofs []proof) {
	for _, c := range caches {
		owners := ownersOf(c)
		for _, pair := range f.pairsOf(c) {
			proofs = append(proofs, proof{pair, owners})
		}
	}
	return proofs
}

// pairsOf returns a hash for each table that a cache depends on. It returns nil if the cache has no
// name, or shares it with another cache of this Follower.
func (f *Follower) pairsOf(c Cache) (pairs []string) {
	name := nameOf(c)
	if name == "" || slices.ContainsFunc(f.caches, func(other Cache) bool { return other != c && nameOf(other) == name }) {
		return nil
	}
	for _, table := range f.names {
		if slices.ContainsFunc(f.tables[table], func(t Table) bool { return t.Cache == c }) {
			pairs = append(pairs, fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %q %q", table.schema, table.name, name))))
		}
	}
	return pairs
}

func nameOf(c Cache) string {
	if named, ok := c.(namedCache); ok {
		return named.Name()
	}
	return ""
}

// sampledKeys is the number of keys whose owners two Followers compare. If they disagree on two
// thirds of all keys, as they may during a rollout, they still agree on one of these in all but 2 of
// a million cases.
const sampledKeys = 32

// processSeed makes hashes that no other process makes.
var processSeed = maphash.MakeSeed()

// ownersOf returns hashes of the owners of some fixed keys, or nil if the cache does not tell them.
//
// Two caches of one name may not share their removals: they have no node, or are in different clusters,
// or on two sides of a network split. A Remove in one then returns nil, and proves nothing about the
// other. Such caches agree on the owner of no key (TestCachesThatShareNoRemovalsAreCleared).
func ownersOf(c Cache) (owners []uint64) {
	for _, url := range sampleOwners(c) {
		if url == "" { // without a node, the cache agrees only with itself
			owners = append(owners, maphash.Comparable(processSeed, c))
		} else {
			owners = append(owners, hashURL(url))
		}
	}
	return owners
}

// sampleOwners returns the URLs of the owners of some fixed keys, or nil if the cache does not tell them.
func sampleOwners(c Cache) []string {
	shared, ok := c.(interface{ Owner(key string) string })
	if !ok {
		return nil
	}
	urls := make([]string, sampledKeys)
	for i := range urls {
		urls[i] = shared.Owner(strconv.Itoa(i))
	}
	return urls
}

func hashURL(url string) uint64 {
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(url)) // never fails
	return hash.Sum64()
}

// sameCluster reports whether two results of ownersOf agree on a key, or one of them is not known.
func sameCluster(a, b []uint64) bool {
	for i := range min(len(a), len(b)) {
		if a[i] == b[i] {
			return true
		}
	}
	return len(a) == 0 || len(b) == 0
}

// An unproven has the caches that a successor has to clear, with what would spare each of them.
type unproven map[Cache]*needs

// needs are the proofs that a cache lacks.
type needs struct {
	pairs  []string // nil if no proof can name the cache
	owners []uint64
}

// unproven returns all caches of the Follower.
func (f *Follower) unproven() unproven {
	u := make(unproven)
	for _, c := range f.caches {
		u[c] = &needs{f.pairsOf(c), ownersOf(c)}
	}
	return u
}

// accept takes a cache out of u when it has got the proof for the last of its tables.
func (u unproven) accept(p proof) {
	for c, n := range u {
		if i := slices.Index(n.pairs, p.Pair); i >= 0 && sameCluster(n.owners, p.Owners) {
			if n.pairs = slices.Delete(n.pairs, i, i+1); len(n.pairs) == 0 {
				delete(u, c)
			}
		}
	}
}
