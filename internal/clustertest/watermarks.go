package clustertest

import (
	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/invalidation"
)

// Invalidators returns the watermarks of a node, by boot ID: how many invalidations of each process it has applied.
func Invalidators(n *peercache.Node) map[uint64]uint64 {
	protocol := *field(coreOf(n), "invalidations").Interface().(**invalidation.Protocol)
	applied, watermarks := protocol.AppliedFor(nil).ToWire(), make(map[uint64]uint64)
	for i, boot := range applied.GetBoots() {
		watermarks[boot] = applied.GetSeqs()[i]
	}
	return watermarks
}
