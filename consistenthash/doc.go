// Package consistenthash assigns keys to nodes. Processes that know the same nodes compute the
// same assignment without communicating. The package can be used on its own, by any system that
// has a list of nodes.
//
//	table := consistenthash.New([]consistenthash.Node{{ID: "a"}, {ID: "b"}, {ID: "c"}})
//	slot := consistenthash.Slot(consistenthash.Hash(consistenthash.Seed("users"), "gopher"))
//	owner := table.Nodes()[table.Owner(slot)].ID
//
// # Slots
//
// The hash space is divided into [Slots] equal parts, called slots. The slot of a key is the top
// 16 bits of its hash. A [Table] has a list of owners for each slot. The first owner is responsible
// for the slot. The others can hold replicas, and each takes over if those before it fail.
//
// Finding the owner of a key takes a hash, a shift and a memory read, regardless of the number of
// nodes. Work such as moving entries can be done slot by slot instead of key by key.
//
// # Owners of a slot
//
// Each slot ranks all nodes by rendezvous hashing, and a node's share of the slots is proportional
// to its weight. When a node leaves, its slots are spread over the remaining nodes. When it
// returns, it gets exactly those slots back.
//
// Apart from rounding, no node owns more than 1.05 times its fair share, or 1.15 times if that
// share is below 256 slots. With up to 30 nodes of equal weight, these caps rarely matter, and
// adding or removing nodes moves hardly more slots than necessary. With more nodes, it moves
// somewhat more.
//
// # Compatibility
//
// Processes agree about owners only if they use the same constants: the number of slots, the hash
// and its seeds, the mixing function, the logarithm, the caps, and the limits on weights and nodes.
// Tests with golden values keep these from changing. To detect a disagreement at run time, compare
// the results of [Table.Digest].
package consistenthash
