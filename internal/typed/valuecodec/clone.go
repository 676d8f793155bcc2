package valuecodec

import (
	"runtime/debug"
	"unsafe"

	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/typed/codec"
)

// cloning returns the Codec for Options.CloneValues, given one that serializes Go values. The cache then holds
// only serialized values, and each call deserializes its own.
//
// A deep copy by reflection would be quicker, but could not know how to copy the unexported fields of a type with Marshal
// methods. This way a clone is exactly what another process would get.
//
// The reference in the store is a *string of the serialized value. It says that these bytes have been deserialized once
// without an error. So bytes of a peer that cannot be read take the same way as without the option: the key is loaded here.
func (f Codec[V]) cloning(cfg *Config) Codec[V] {
	c := Codec[V]{fingerprint: f.fingerprint, compare: f.compare, pack: f.pack}
	c.value = func(_ string, serialized store.Ref) (v V, err error) {
		defer func() {
			if p := recover(); p != nil { // as in the store, for the first reader of a value
				err = cfg.PanicError(p, debug.Stack())
			}
		}()
		decoded, err := f.decode(*(*string)(serialized))
		if err != nil {
			return v, err
		}
		return f.value("", decoded)
	}
	c.decode = func(bytes string) (store.Ref, error) {
		_, err := c.value("", store.Ref(&bytes))
		return store.Ref(&bytes), err
	}
	c.measure = func(store.Ref, string) uint32 { return uint32(unsafe.Sizeof("")) }
	if cfg.HasNode {
		return c
	}
	c.pack = func(v V) (store.Value, int, error) { // such a store keeps only the reference
		packed, size, err := f.pack(v)
		if err != nil {
			return packed, 0, err
		}
		serialized, err := c.decode(packed.Bytes)
		return store.Value{Decoded: serialized, Size: chargeOf(codec.Measure(packed.Bytes, ""))}, size, err
	}
	return c
}
