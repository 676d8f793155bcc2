package valuecodec

import (
	"errors"
	"fmt"
	"slices"

	"github.com/peercache/peercache/internal/codec"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/wire"
)

// A BytesCodec is the Codec of a type whose values are bytes. Keep it in a variable: in a generic function, its functions would be
// compiled again for every V.
type BytesCodec struct{ codec any }

// OfBytes returns the codec of a type whose values are bytes. unpack is as [Codec.Unpack].
func OfBytes[V any](bytesOf func(v V) string, unpack func(bytes string, _ store.Ref) (V, error)) BytesCodec {
	return BytesCodec{Codec[V]{
		fingerprint: codec.BytesFingerprint,
		pack:        func(v V) (store.Value, error) { return packBytes(bytesOf(v), nil) },
		value:       unpack,
	}}
}

var (
	stringCodec = OfBytes(
		func(v string) string { return v },
		func(bytes string, _ store.Ref) (string, error) { return bytes, nil },
	)
	sliceCodec = OfBytes(
		func(v []byte) string { return string(v) },
		func(bytes string, _ store.Ref) ([]byte, error) { return slices.Clip([]byte(bytes)), nil },
	)
)

// packBytes returns the result of an encoder as a value for the engine.
func packBytes(bytes string, err error) (store.Value, error) {
	switch {
	case errors.Is(err, codec.ErrTooLarge):
		return store.Value{}, errTooLarge
	case err != nil:
		return store.Value{}, fmt.Errorf("peercache: cannot encode the value: %w", err)
	}
	if err := wire.CheckValue(len(bytes)); err != nil {
		return store.Value{}, err
	}
	return store.Value{Bytes: bytes}, nil
}

var errTooLarge = fmt.Errorf("peercache: the value has too many bytes: the limit is %d", wire.MaxValue)
