package blob

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/zeebo/xxh3"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/blob/internal/policy"
)

const (
	// chunkTTL is as good as forever: the chunks of a version never change.
	chunkTTL = 365 * 24 * time.Hour

	// maxSmallFile is the largest file that is kept with its version. Each Stat of a SmallFileSource may move as many
	// bytes, also for a large file. They take less time than a second request would.
	maxSmallFile = 64 << 10

	// nonces is the number of different random values of version.Nonce: as many as fit into six characters of a key.
	nonces = keyBase * keyBase * keyBase * keyBase * keyBase * keyBase
)

// An entry is a value of the cache: a version, a chunk, or the version of a small file with its only chunk.
//
// The type differs from that of v0.2.0, whose keys were others: see previous.go. It also differs from that of v0.3.0, which
// has the same keys but no Policy. So no release takes values from another, and removals reach all
// (TestReleaseV030SharesRemovalsAndNoValues).
type entry struct {
	Version *version
	Data    string
}

// A version is what the cache knows of a file.
type version struct {
	Info   Info
	Policy policy.Headers

	// Nonce is set if the version is guessed. It is a part of the keys of the chunks and of the ETag, and differs with
	// each Stat. So the chunks that were read after one Stat never meet those of the next. For a file that is kept
	// with its version, it is the hash of the content.
	Nonce string
}

// isSame reports whether the source takes two versions for the same.
func (v *version) isSame(o *version) bool {
	return v.Info.Version == o.Info.Version && v.Info.Size == o.Info.Size
}

// A loader makes entries from the source.
type loader struct {
	src       Source
	ttl       time.Duration
	timeout   time.Duration
	smallFile int64 // the largest file that is kept with its version
	running   atomic.Int64
}

func newLoader(src Source, o *Options) *loader {
	return &loader{src: src, ttl: o.TTL, timeout: o.LoadTimeout, smallFile: int64(min(o.ChunkSize, maxSmallFile))}
}

// load is a [peercache.Loader] for all keys.
func (l *loader) load(ctx context.Context, key string) (entry, time.Duration, error) {
	l.running.Add(1)
	defer l.running.Add(-1)
	if name, ok := parseVersionKey(key); ok {
		return l.version(ctx, name, l.smallFile)
	}
	if name, ok := strings.CutSuffix(key, restatSuffix); ok {
		e, _, err := l.version(ctx, name, 0)
		return e, -1, err // not stored
	}
	k, ok := parseChunkKey(key)
	if !ok {
		return entry{}, 0, fmt.Errorf("blob: %q is not the key of a version or a chunk", key)
	}
	data, err := l.chunk(ctx, k)
	if k.nonce != "" { // after the TTL, only readers that are already open can ask for it
		return entry{Data: data}, max(l.ttl, defaultTTL), err
	}
	return entry{Data: data}, chunkTTL, err
}

// busy returns how many loads run in this process.
func (l *loader) busy() int64 { return l.running.Load() }

// version loads the version of a file, and its content if that has at most smallFile bytes and costs no other request.
func (l *loader) version(ctx context.Context, name string, smallFile int64) (entry, time.Duration, error) {
	var info Info
	var content []byte
	ctx, reportedPolicy := policy.Collect(ctx)
	err := retry(ctx, l.timeout, briefly, func(ctx context.Context, _ func()) (err error) {
		if src, ok := l.src.(SmallFileSource); ok && smallFile > 0 {
			info, content, err = src.StatAndRead(ctx, name, smallFile)
		} else {
			info, err = l.src.Stat(ctx, name)
		}
		if statusOf(err) == http.StatusInternalServerError && isTooLong(name) {
			// So http.FileServer refuses such a name. With retries, one visitor could hold all permits.
			return finalError{err}
		}
		return err
	})
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return entry{}, 0, peercache.ErrNotFound
	case err != nil:
		return entry{}, 0, err
	case info.Size < 0:
		return entry{}, 0, fmt.Errorf("blob: the source reports a size of %d", info.Size)
	case content != nil && int64(len(content)) != info.Size:
		return entry{}, 0, fmt.Errorf("blob: StatAndRead returned %d bytes of a file of %d: it must return all or nil", len(content), info.Size)
	case len(name)+len(info.Version) > maxNameAndVersion:
		return entry{}, 0, fmt.Errorf("blob: %w: the name and its version have %d bytes, and %d are allowed: shorten the name, or hash the version",
			fs.ErrInvalid, len(name)+len(info.Version), maxNameAndVersion)
	}
	e, ttl := entry{Version: &version{Info: info, Policy: reportedPolicy()}, Data: string(content)}, l.ttl
	switch {
	case !info.Guessed:
	case int64(len(content)) == info.Size:
		e.Version.Nonce = strconv.FormatUint(xxh3.Hash(content), keyBase)
	default:
		e.Version.Nonce = strconv.FormatInt(rand.Int64N(nonces), keyBase)
		// The version of a file that was just written becomes certain after settleTime. Until the source is asked again,
		// readers could get mixed chunks, so ask soon.
		ttl = min(ttl, max(time.Since(info.ModTime).Abs(), settleTime))
	}
	return e, ttl, nil
}

// chunk reads a chunk from the source.
func (l *loader) chunk(ctx context.Context, k chunkKey) (string, error) {
	var data []byte
	err := retry(ctx, l.timeout, patiently, func(ctx context.Context, progress func()) error {
		r, err := l.src.ReadRange(ctx, k.name, k.version, k.offset(), k.length())
		if err != nil {
			return notEOF(err)
		}
		defer r.Close()
		if buffered, ok := r.(*bufferedRange); ok {
			if data = buffered.take(k.length()); data != nil {
				return nil
			}
		}
		data = make([]byte, k.length())
		return readExactly(r, data, progress)
	})
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, peercache.ErrNotFound) { // it was there at Open
		err = ErrChanged
	}
	if err != nil {
		return "", err
	}
	return unsafe.String(unsafe.SliceData(data), len(data)), nil // nothing else refers to data
}

// readExactly fills data, and then reads on to the end of r: an error may come only there.
func readExactly(r io.Reader, data []byte, progress func()) error {
	var beyond [1]byte
	for filled := 0; ; {
		into := data[filled:]
		if len(into) == 0 {
			into = beyond[:]
		}
		n, err := r.Read(into)
		if n > 0 {
			progress()
		}
		switch filled += n; {
		case filled > len(data):
			return fmt.Errorf("blob: the source returned more than the %d bytes of the range: %w", len(data), errors.ErrUnsupported)
		case err == io.EOF && filled < len(data):
			return fmt.Errorf("blob: the source returned %d bytes, want %d: %w", filled, len(data), io.ErrUnexpectedEOF)
		case err == io.EOF:
			return nil
		case err != nil:
			return notEOF(err)
		}
	}
}

// notEOF keeps readers from taking a failure of the source for the end of the file.
func notEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: %s", io.ErrUnexpectedEOF, err.Error())
	}
	return err
}
