package valuecodec

import (
	"errors"
	"fmt"
	"slices"

	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/typed/codec"
)

// A BytesCodec is the Codec of a type whose values are bytes. Keep it in a variable: in a generic function, its functions would be
// compiled again for every V.
type BytesCodec struct{ codec any }

// OfBytes returns the codec of a type whose values are bytes. unpack is as [Codec.Unpack].
func OfBytes[V any](bytesOf func(v V) string, unpack func(bytes string, _ store.Ref) (V, error)) BytesCodec {
	return BytesCodec{Codec[V]{
		fingerprint: codec.BytesFingerprint,
		pack:        func(v V) (store.Value, int, error) { return packBytes(bytesOf(v), nil) },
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

// packBytes is [Codec.Pack] for the result of an encoder.
func packBytes(bytes string, err error) (_ store.Value, size int, _ error) {
	switch {
	case errors.Is(err, codec.ErrTooLarge):
		return store.Value{}, 0, fmt.Errorf("peercache: cannot encode a value of more than %d bytes: use package blob for large files", maxEncoded)
	case err != nil:
		return store.Value{}, 0, fmt.Errorf("peercache: cannot encode the value: %w", err)
	}
	return store.Value{Bytes: bytes}, len(bytes), nil
}
