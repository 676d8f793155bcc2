package codec

import (
	"math/bits"
	"reflect"
	"unsafe"
)

// What the runtime of Go 1.26 allocates. These are estimates: TestMeasureMatchesTheHeap compares them with the
// heap.

const word = int64(unsafe.Sizeof(uintptr(0)))

// allocated returns the memory that an object of n bytes takes. The allocator has about eight sizes between
// two powers of two, and whole pages above 32 KiB.
func allocated(n int64) int64 {
	var step int64
	switch {
	case n <= 32:
		step = 8
	case n <= 256:
		step = 16
	case n <= 32<<10:
		step = 1 << (bits.Len64(uint64(n-1)) - 4)
	default:
		step = 8 << 10
	}
	return (n + step - 1) &^ (step - 1)
}

// boxSize returns the memory that an interface needs for a value. It holds a pointer itself, and points into a
// table for numbers below 256.
func boxSize(v reflect.Value) int64 {
	switch k := v.Kind(); {
	case k == reflect.Pointer, k == reflect.Map, k == reflect.Bool,
		v.CanInt() && uint64(v.Int()) < 256, v.CanUint() && v.Uint() < 256:
		return 0
	default:
		return allocated(int64(v.Type().Size()))
	}
}

// The layout of a map: see package internal/runtime/maps.
const (
	mapHeader   = 16 + 4*word
	tableHeader = 16 + 3*word // with its place in the directory
	groupSlots  = 8           // and a control byte for each; a table fills 7 of 8
	tableSlots  = 1024        // at most
	maxInline   = 128         // a larger key or element is allocated apart
)

// mapSize returns the memory of a map with n entries, each a struct of a key and an element. Reflection does
// not show the room of a map that was made for more entries, or has lost some.
func mapSize(entry reflect.Type, n int64) int64 {
	if n == 0 {
		return mapHeader
	}
	slot, apart := int64(entry.Size()), int64(0)
	for i := 0; i < 2 && slot > maxInline; i++ {
		if size := int64(entry.Field(i).Type.Size()); size > maxInline {
			slot, apart = slot-size+word, apart+allocated(size)
		}
	}
	if n <= groupSlots {
		return mapHeader + allocated(groupSlots*(slot+1)) + n*apart
	}
	slots := int64(1) << bits.Len64(uint64((n*groupSlots-1)/(groupSlots-1)))
	tables := max(slots/tableSlots, 1)
	return mapHeader + tables*(tableHeader+allocated(slots/tables*(slot+1))) + n*apart
}
