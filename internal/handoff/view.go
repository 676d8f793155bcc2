package handoff

import (
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/ring"
)

// A view is the table of owners by which a process decides where its entries belong. The view of a leaving process has
// only the nodes that stay. A view is immutable.
type view struct {
	table   *consistenthash.Table
	self    int   // index of this process among the table's nodes, -1 if it is not one
	since   int64 // when the view was made, by package clock
	leaving bool
}

func newView(table *consistenthash.Table, self int) *view {
	return &view{table: table, self: self, since: clock.Now()}
}

// emptyView returns the view of a process that has no peers to send entries to.
func emptyView() *view { return newView(new(consistenthash.Table), -1) }

func (v *view) url(i int) string { return v.table.Nodes()[i].ID }

func (v *view) age() time.Duration { return time.Duration(clock.Now() - v.since) }

// digest returns a number that is the same in all processes with this table. It is never 0.
func (v *view) digest() uint64 { return v.table.Digest() | 1 }

// index returns the index of the node with a URL, or -1.
func (v *view) index(url string) int {
	i, found := slices.BinarySearchFunc(v.table.Nodes(), url, func(n consistenthash.Node, url string) int { return strings.Compare(n.ID, url) })
	if !found {
		return -1
	}
	return i
}

// appendHolders appends the indexes of a slot's owner and replicas.
func (v *view) appendHolders(dst []int, slot, replicas int) []int {
	if v.table.Len() == 0 {
		return dst
	}
	return v.table.AppendOwners(dst, slot, 1+replicas)
}

// holds reports whether this process is a holder of a slot. In a view without nodes it holds all slots, because no
// other process can.
func (v *view) holds(slot, replicas int) bool {
	var buf [ring.MaxPreferred]int
	return v.table.Len() == 0 || slices.Contains(v.appendHolders(buf[:0], slot, replicas), v.self)
}

// slotsOf returns the slots of which the node with an index is a holder.
func (v *view) slotsOf(node, replicas int) (slots slotSet) {
	var buf [ring.MaxPreferred]int
	for slot := range consistenthash.Slots {
		if slices.Contains(v.appendHolders(buf[:0], slot, replicas), node) {
			slots.add(slot)
		}
	}
	return slots
}

// digestOfHolders returns the field Holders of wire.Entry: a hash of a slot's holders that does not depend on their
// order. It is 0 for a cache without replicas.
func (v *view) digestOfHolders(slot, replicas int) (digest uint64) {
	if replicas == 0 {
		return 0
	}
	var buf [ring.MaxPreferred]int
	for _, i := range v.appendHolders(buf[:0], slot, replicas) {
		digest += consistenthash.Hash(0, v.url(i))
	}
	return digest
}

// lacking returns the slots in which each peer may lack entries of this process, when v replaces the older view from.
// The keys of the map are indexes of v's nodes. A peer may lack the slots of which it has become a holder, in a cache
// with this number of replicas.
//
// If this process holds a slot in neither view, any entries that it has there are left over from an earlier handoff:
// their holders had no such cache, or ran v0.1.0 and gave no receipt. So all holders of such a slot count
// as lacking it, and are offered the entries again.
//
// With mayBeEvicted, a new owner counts as lacking a slot even if it has been its replica. A full cache evicts replicas first
// (TestLeaveOfFullCacheLosesNoMoreWithReplicas).
//
// givesUp reports whether this process has held a slot that it no longer holds.
func (v *view) lacking(from *view, replicas int, mayBeEvicted bool) (_ map[int]slotSet, givesUp bool) {
	if v.table.Len() == 0 {
		return nil, false
	}
	former := make([]int, v.table.Len())
	for i := range former {
		former[i] = from.index(v.url(i))
	}
	sets := make([]slotSet, v.table.Len())
	var bufs [2][ring.MaxPreferred]int
	for slot := range consistenthash.Slots {
		had, has := from.appendHolders(bufs[0][:0], slot, replicas), v.appendHolders(bufs[1][:0], slot, replicas)
		held, holds := slices.Contains(had, from.self), slices.Contains(has, v.self)
		leftOver := from.self >= 0 && !held && !holds
		givesUp = givesUp || held && !holds
		for _, i := range has {
			isNewOwner := i == has[0] && len(had) > 0 && had[0] != former[i]
			if i != v.self && (leftOver || !slices.Contains(had, former[i]) || mayBeEvicted && isNewOwner) {
				sets[i].add(slot)
			}
		}
	}
	lacking := make(map[int]slotSet)
	for i, set := range sets {
		if !set.isEmpty() {
			lacking[i] = set
		}
	}
	return lacking, givesUp
}
