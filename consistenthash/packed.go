package consistenthash

// packedOwners holds the stored owners of all slots in as few bits as is convenient. That saves
// memory, and it means that Table.Owner seldom has to wait for main memory. With up to 16 nodes, the
// first owners of all slots take at most 32 KiB.
type packedOwners struct {
	// columns[k] lists owner k of every slot. If the table has no more than k nodes, its contents
	// are meaningless.
	columns [storedOwners][]uint16

	// Each owner takes 1<<logWidth bits: the smallest of 1, 2, 4, 8 and 16 that can hold a node's
	// index. These all divide 16, so an owner never spans two elements of a column.
	logWidth uint
}

// packOwners packs the owners of a table with numNodes nodes.
func packOwners(all *[Slots]owners, numNodes int) packedOwners {
	var p packedOwners
	for numNodes > 1<<(1<<p.logWidth) {
		p.logWidth++
	}
	for k := range p.columns {
		p.columns[k] = make([]uint16, Slots<<p.logWidth/16)
	}

	// Fill one element of all four columns at a time, as the four 16-bit parts of a uint64. The mask
	// cuts noNode down to the width of an owner.
	width, perElement := uint(1)<<p.logWidth, 16>>p.logWidth
	mask := (uint64(1)<<width - 1) * 0x0001_0001_0001_0001
	for i := range p.columns[0] {
		var elements uint64
		for slot := (i+1)*perElement - 1; slot >= i*perElement; slot-- {
			elements = elements<<width | all[slot].bits()&mask
		}
		p.columns[0][i] = uint16(elements)
		p.columns[1][i] = uint16(elements >> 16)
		p.columns[2][i] = uint16(elements >> 32)
		p.columns[3][i] = uint16(elements >> 48)
	}
	return p
}

// get returns owner k of slot, counting from 0. The table must have more than k nodes.
func (p *packedOwners) get(slot, k int) int {
	bit := uint(slot) << p.logWidth
	return int(p.columns[k][bit/16]>>(bit%16)) & (1<<(1<<p.logWidth) - 1)
}
