package blob

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync/atomic"

	"github.com/peercache/peercache"
)

// Read cannot know where its caller will stop, as at the end of an HTTP range. So it fetches ahead only
// after it has read this many chunks in a row (arbitrary). Readers that begin at the start mostly want all.
const (
	runFromStart = 2
	runAfterSeek = 4
)

// A File is one version of a file. It needs no Close, and works with [net/http.ServeContent].
//
// ReadAt and Info are safe for concurrent use. Read, WriteTo and Seek share an offset, and are not.
//
// [Options].MaxLoads and [Source] say how long a read may wait.
//
// Apart from [io.EOF] and the errors of a writer, errors are of type [*fs.PathError]. After any error but [ErrChanged],
// a read may be repeated.
type File struct {
	ctx     context.Context
	cache   *Cache
	name    string
	version *version
	content string // of a small file that came with its version, otherwise empty

	size, chunkSize, readAhead int64

	offset int64
	start  int64 // the offset from which the reader has read in a row
	window window

	recent atomic.Pointer[recentChunk] // of ReadAt, whose callers often make many small reads
}

type recentChunk struct {
	index int64
	data  string
}

func newFile(ctx context.Context, c *Cache, name string, e entry) *File {
	f := &File{
		ctx: ctx, cache: c, name: name, version: e.Version,
		size: e.Version.Info.Size, chunkSize: int64(c.opts.ChunkSize), readAhead: int64(c.opts.ReadAhead),
	}
	if f.size > 0 && int64(len(e.Data)) == f.size {
		f.content, f.chunkSize = e.Data, f.size // the owner of the version may have another ChunkSize
	}
	return f
}

// Info describes the version that f reads.
func (f *File) Info() Info { return f.version.Info }

// Read implements [io.Reader]. It reads ahead once the caller has read two chunks from the start of the file, or four
// chunks in a row from elsewhere. Shorter ranges fetch only their chunks.
func (f *File) Read(p []byte) (int, error) {
	if f.offset >= f.size {
		return 0, io.EOF
	}
	if len(p) == 0 {
		return 0, nil
	}
	var ahead int64
	if run := (f.offset - f.start) / f.chunkSize; run >= runAfterSeek || f.start == 0 && run >= runFromStart {
		ahead = f.readAhead
	}
	data, err := f.next(ahead, f.size)
	n := copy(p, data)
	f.offset += int64(n)
	return n, err
}

// WriteTo implements [io.WriterTo]. It reads ahead from the first chunk on.
func (f *File) WriteTo(w io.Writer) (written int64, err error) { return f.writeUpTo(w, f.size) }

// writeUpTo writes the bytes from the offset to end, and fetches nothing beyond these.
func (f *File) writeUpTo(w io.Writer, end int64) (written int64, err error) {
	for f.offset < end {
		data, err := f.next(f.readAhead, end)
		if err != nil {
			return written, err
		}
		n, err := peercache.View(data).WriteTo(w)
		written += n
		f.offset += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// next returns the bytes from the offset to the end of its chunk, or to end if that comes first.
func (f *File) next(ahead, end int64) (string, error) {
	index, last := f.offset/f.chunkSize, (end-1)/f.chunkSize
	data, err := f.window.chunk(f, index, index+min(ahead, last-index))
	if err != nil {
		return "", f.failed(err)
	}
	data = data[f.offset%f.chunkSize:]
	return data[:min(int64(len(data)), end-f.offset)], nil
}

// ReadAt implements [io.ReaderAt]. It fetches only the chunks of the range, several at once.
func (f *File) ReadAt(p []byte, offset int64) (n int, err error) {
	if offset < 0 {
		return 0, f.failed(fmt.Errorf("%w: negative offset", fs.ErrInvalid))
	}
	want := int(min(int64(len(p)), max(f.size-offset, 0)))
	last := (offset + int64(want) - 1) / f.chunkSize
	var w *window // made only if needed: its timer puts it on the heap
	for n < want {
		at := offset + int64(n)
		index, recent := at/f.chunkSize, f.recent.Load()
		if recent == nil || recent.index != index {
			if w == nil {
				w = new(window)
			}
			data, err := w.chunk(f, index, index+min(f.readAhead, last-index))
			if err != nil {
				return n, f.failed(err)
			}
			recent = &recentChunk{index, data}
			f.recent.Store(recent)
		}
		n += copy(p[n:], recent.data[at%f.chunkSize:])
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// Seek implements [io.Seeker]. It fetches nothing.
func (f *File) Seek(offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekStart:
	case io.SeekCurrent:
		offset += f.offset
	case io.SeekEnd:
		offset += f.size
	default:
		offset = -1
	}
	if offset < 0 { // also after an overflow
		return 0, &fs.PathError{Op: "seek", Path: f.name, Err: fs.ErrInvalid}
	}
	if offset != f.offset {
		f.offset, f.start = offset, offset
	}
	return offset, nil
}

func (f *File) key(index int64) chunkKey {
	return chunkKey{name: f.name, version: f.version.Info.Version, index: index, chunkSize: f.chunkSize, size: f.size, nonce: f.version.Nonce}
}

// failed returns the error of a read. If the version is gone, it first makes the cluster forget it.
func (f *File) failed(err error) error {
	if errors.Is(err, ErrChanged) {
		err = f.cache.refused(f.ctx, f.name, f.version)
	}
	return &fs.PathError{Op: "read", Path: f.name, Err: err}
}
