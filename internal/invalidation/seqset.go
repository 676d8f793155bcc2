package invalidation

import (
	"cmp"
	"iter"
	"slices"
)

// A seqRange is a range of one process's sequence numbers.
type seqRange struct{ boot, first, last uint64 }

// A seqSet is a set of one process's sequence numbers, as ranges in order that do not touch. Only add changes a set.
// The other methods return new ones, in time that grows with the ranges and not with the numbers.
type seqSet []seqRange

// rangeOf returns the set of the numbers from first to last, which is empty if last is lower.
func rangeOf(boot, first, last uint64) seqSet {
	if first > last {
		return nil
	}
	return seqSet{{boot, first, last}}
}

// setOf returns the set of the numbers in ranges of one process, which may overlap and be in any order. It sorts ranges.
func setOf(ranges []seqRange) (s seqSet) {
	slices.SortFunc(ranges, func(a, b seqRange) int { return cmp.Compare(a.first, b.first) })
	for _, r := range ranges {
		if n := len(s); n > 0 && r.first-1 <= s[n-1].last {
			s[n-1].last = max(s[n-1].last, r.last)
		} else {
			s = append(s, r)
		}
	}
	return s
}

// union returns the numbers that are in one of the two sets.
func (s seqSet) union(other seqSet) seqSet { return setOf(slices.Concat(s, other)) }

// without returns the numbers that are not in the other set.
func (s seqSet) without(other seqSet) (rest seqSet) {
	for _, r := range s {
		remains := true
		for _, cut := range other[other.find(r.first):] {
			if cut.first > r.last {
				break
			}
			if cut.first > r.first {
				rest = append(rest, seqRange{r.boot, r.first, cut.first - 1})
			}
			if remains = cut.last < r.last; !remains {
				break
			}
			r.first = cut.last + 1
		}
		if remains {
			rest = append(rest, r)
		}
	}
	return rest
}

// upTo returns the numbers up to last.
func (s seqSet) upTo(last uint64) seqSet {
	i := s.find(last)
	if i == len(s) || s[i].first > last {
		return s[:i:i]
	}
	return append(s[:i:i], seqRange{s[i].boot, s[i].first, last})
}

// find returns the index of the first range that ends at seq or after it.
func (s seqSet) find(seq uint64) int {
	i, _ := slices.BinarySearchFunc(s, seq, func(r seqRange, seq uint64) int { return cmp.Compare(r.last, seq) })
	return i
}

func (s seqSet) has(seq uint64) bool {
	i := s.find(seq)
	return i < len(s) && s[i].first <= seq
}

// after iterates over the numbers above seq, in order.
func (s seqSet) after(seq uint64) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for _, r := range s[s.find(seq):] {
			for n := max(r.first, seq+1); n <= r.last; n++ {
				if !yield(n) {
					return
				}
				if n == r.last { // which may be the last number that there is
					break
				}
			}
		}
	}
}

// add adds an ID whose number the set does not have.
func (s *seqSet) add(id ID) {
	i := s.find(id.Seq)
	follows := i > 0 && (*s)[i-1].last == id.Seq-1
	precedes := i < len(*s) && (*s)[i].first-1 == id.Seq
	switch {
	case follows && precedes:
		(*s)[i-1].last = (*s)[i].last
		*s = slices.Delete(*s, i, i+1)
	case follows:
		(*s)[i-1].last = id.Seq
	case precedes:
		(*s)[i].first = id.Seq
	default:
		*s = slices.Insert(*s, i, seqRange{id.Boot, id.Seq, id.Seq})
	}
}
