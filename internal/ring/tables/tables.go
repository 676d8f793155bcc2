// Package tables builds the tables of owners for nodes. Tests that run many nodes in one process
// can let them share equal tables, which otherwise take more than half of their processor time.
package tables

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/consistenthash"
)

// maxShared is the number of tables that are kept for sharing. Each takes 1.5 MiB. Clusters of up
// to five nodes have 31 different ones.
const maxShared = 64

var (
	sharing atomic.Bool
	shared  struct {
		sync.Mutex                         // guards tables, and is held during a build so that each table is built once
		tables     []*consistenthash.Table // the last one used comes first
	}
)

// Share makes With keep its tables and return them again, for the rest of the process. A table is
// immutable and depends only on its nodes, so sharing changes no result. Only tests call Share.
func Share() { sharing.Store(true) }

// With returns prev.With(nodes). prev may be the zero Table.
func With(prev *consistenthash.Table, nodes []consistenthash.Node) *consistenthash.Table {
	if !sharing.Load() {
		return prev.With(nodes)
	}
	nodes = slices.Clone(nodes)
	for i := range nodes {
		nodes[i].Weight = max(nodes[i].Weight, 1)
	}
	slices.SortFunc(nodes, func(a, b consistenthash.Node) int { return cmp.Compare(a.ID, b.ID) })
	if slices.Equal(prev.Nodes(), nodes) {
		return prev
	}
	shared.Lock()
	defer shared.Unlock()
	var t *consistenthash.Table
	if i := slices.IndexFunc(shared.tables, func(t *consistenthash.Table) bool { return slices.Equal(t.Nodes(), nodes) }); i >= 0 {
		t = shared.tables[i]
		shared.tables = slices.Delete(shared.tables, i, i+1)
	} else {
		t = prev.With(nodes)
	}
	shared.tables = slices.Insert(shared.tables[:min(len(shared.tables), maxShared-1)], 0, t)
	return t
}
