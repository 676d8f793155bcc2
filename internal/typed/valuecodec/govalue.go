package valuecodec

import (
	"fmt"
	"math"
	"reflect"
	"unsafe"

	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/typed/codec"
)

// goCodec returns the Codec of a type that is not bytes, without its compare. Its pack is that of a cache without a
// node, which keeps the Go value itself.
//
// The reference is a *V. A pointer or a map is its own reference, so that a hit follows one pointer less.
func goCodec[V any](fingerprint uint64, decode func(string, *V) error, size func(any, string) codec.Size) Codec[V] {
	f := Codec[V]{fingerprint: fingerprint}
	kind, clipper := reflect.TypeFor[V]().Kind(), codec.ClipperOf(reflect.TypeFor[V]())
	box := func(v V) store.Ref { return store.Ref(&v) }
	f.value = func(_ string, decoded store.Ref) (V, error) { return *(*V)(decoded), nil }
	sizeOf := func(decoded store.Ref, bytes string) codec.Size { return size((*V)(decoded), bytes) }
	direct := kind == reflect.Pointer || kind == reflect.Map
	if direct {
		box = func(v V) store.Ref { return *(*store.Ref)(unsafe.Pointer(&v)) }
		f.value = func(_ string, decoded store.Ref) (V, error) { return *(*V)(unsafe.Pointer(&decoded)), nil }
		sizeOf = func(decoded store.Ref, bytes string) codec.Size { return size(*(*V)(unsafe.Pointer(&decoded)), bytes) }
	}
	f.pack = func(v V) (store.Value, int, error) {
		decoded := box(v)
		size := sizeOf(decoded, "") // first: the spare capacity stays alive
		clipper.Clip(decoded)
		return store.Value{Decoded: decoded, Size: chargeOf(size)}, int(min(size.Payload+1, math.MaxInt)), nil // a length takes a byte at least
	}
	// A Codec such as JSON grows each slice as it reads, so the capacity that is clipped off has to be counted.
	countsSpare := fingerprint == codec.ForeignFingerprint && len(clipper) > 0
	f.decode = func(bytes string) (store.Ref, error) {
		var v *V
		if countsSpare {
			v = &new(withSpare[V]).v
		} else {
			v = new(V)
		}
		if err := decode(bytes, v); err != nil {
			return nil, fmt.Errorf("peercache: cannot decode the value: %w", err)
		}
		if direct {
			return box(*v), nil
		}
		spare := clipper.Clip(store.Ref(v))
		if countsSpare {
			(*withSpare[V])(store.Ref(v)).spare = spare
		}
		return store.Ref(v), nil
	}
	f.measure = func(decoded store.Ref, bytes string) uint32 {
		size := sizeOf(decoded, bytes)
		if countsSpare {
			size.Heap += (*withSpare[V])(decoded).spare
		}
		return uint32(chargeOf(size))
	}
	return f
}

// A withSpare is a value with the bytes of capacity that its slices no longer show. Its address is that of the value.
type withSpare[V any] struct {
	v     V
	spare int64
}

// chargeOf returns what a Go value counts against MaxBytes. No cache stores an entry of 4 GiB.
func chargeOf(size codec.Size) int { return int(min(size.Heap, math.MaxUint32, math.MaxInt)) }
