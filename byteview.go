package peercache

import (
	"io"
	"strings"

	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/typed/valuecodec"
)

// A ByteView is an immutable sequence of bytes. Use it instead of []byte as the value type of a cache to avoid a copy
// at each Get. It is as cheap to pass as a string, and comparable with ==. The zero value is empty.
//
// A cache stores a ByteView without a copy. It does the same for a string, except that it copies the string of a loader
// once, because that may be a part of a larger string.
type ByteView struct{ s string }

// View returns a ByteView of b. A []byte is copied, a string is not.
func View[B ~string | ~[]byte](b B) ByteView { return ByteView{string(b)} }

// Len returns the number of bytes.
func (v ByteView) Len() int { return len(v.s) }

// String returns the bytes as a string, without a copy.
func (v ByteView) String() string { return v.s }

// AppendTo appends the bytes to dst and returns the extended slice.
func (v ByteView) AppendTo(dst []byte) []byte { return append(dst, v.s...) }

// Reader returns a reader of the bytes, without a copy.
func (v ByteView) Reader() *strings.Reader { return strings.NewReader(v.s) }

// WriteTo writes the bytes to w; it implements [io.WriterTo].
func (v ByteView) WriteTo(w io.Writer) (int64, error) {
	n, err := io.WriteString(w, v.s)
	if n < len(v.s) && err == nil {
		err = io.ErrShortWrite
	}
	return int64(n), err
}

// byteViews stores a ByteView as its bytes, without a copy.
var byteViews = valuecodec.OfBytes(ByteView.String, func(bytes string, _ store.Ref) (ByteView, error) { return ByteView{bytes}, nil })
