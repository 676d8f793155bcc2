// Package blob serves files of any size from the memory of a cluster.
//
// A file is split into chunks, which are spread over all processes. The cluster reads each chunk from the origin once,
// for as long as the chunk fits into memory. [The guide] has an example.
//
// The origin is a [Source]. A [Cache] remembers the current version of each name, and opens it as a [File]. The manual
// says [when versions can be mixed].
//
// [The guide]: https://github.com/peercache/peercache/blob/main/docs/files.md
// [when versions can be mixed]: https://github.com/peercache/peercache/blob/main/docs/files.md#when-versions-can-be-mixed
package blob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/peercache/peercache"
)

// The versions of a local source get 1/localShare of MaxBytes: by default, room for some 40,000 names.
const localShare = 16

// ErrChanged means that a chunk of the version that a [File] reads is neither in memory nor at the source any more.
// Open the file again: the error has made the cache drop the old version before its TTL.
var ErrChanged = errors.New("blob: the file has changed")

// A Cache holds the files of one [Source]. It is safe for concurrent use.
//
// It implements [peercache.AnyCache], which the modules for metrics need for a cache without a node. A node's metrics
// show the cache under its name.
type Cache struct {
	opts   Options
	loader *loader
	fsys   *fsSource // the source, if it is one of FS

	entries *peercache.Cache[entry]

	// versions is the same cache as entries, except for a local source in a cluster. Then it is a cache without a node,
	// which also holds the chunks that this process had to read itself because their owners could not.
	versions *peercache.Cache[entry]

	previous *previousRelease // nil without a node
	made     chan struct{}    // closed when the fields above are set

	fetching  atomic.Int64        // chunks that readers in this process wait for, or fetch in advance
	aheadRoom *semaphore.Weighted // of the chunks that all readers hold besides those that they are at
	changes   *changes            // a pointer, so that a Cache stays comparable
	handler   *handler
}

var _ peercache.AnyCache = (*Cache)(nil)

// New returns a cache of the files of src. All processes of the cluster call it with the same name, which has 1 to 59
// of the characters A-Z a-z 0-9 . _ and -. A node lists the cache under that name. It also lists name.info, which stays
// empty: through that name, removals reach processes that run peercache v0.2.0.
//
// New panics if src is nil, if the name is invalid or already in use on the node, or if ChunkSize or Replicas is out of
// range.
func New(name string, src Source, opts *Options) *Cache {
	if src == nil {
		panic("blob: New needs a Source")
	}
	o := opts.withDefaults()
	fsys, isFS := src.(*fsSource)
	o.Local = o.Local || isFS
	c := &Cache{opts: o, fsys: fsys, loader: newLoader(src, &o), made: make(chan struct{}), changes: new(changes)}
	defer close(c.made)
	c.aheadRoom = semaphore.NewWeighted(max(o.MaxBytes/int64(o.ChunkSize), int64(o.ReadAhead)))
	shared := o.ofEntries()
	shared.OnInvalidate = c.invalidated
	if o.Node != nil && o.Local {
		shared.Limiter = peercache.NewLimiter(o.MaxLoads) // MaxLoads is for both caches together
		own := o.ofEntries()
		own.Limiter = shared.Limiter
		own.Node, own.MaxBytes = nil, cmp.Or(o.MaxBytes/localShare, -1) // 0 would be the default
		shared.MaxBytes -= o.MaxBytes / localShare
		c.versions = peercache.New(name, c.loader.load, &own)
	}
	c.entries = peercache.New(name, c.loader.load, &shared)
	c.versions = cmp.Or(c.versions, c.entries)
	if o.Node != nil {
		c.previous = newPreviousRelease(c.entries, o.Node)
	}
	c.handler = newHandler(c)
	return c
}

// Open returns the latest version of a file that the cache knows: see [Options].TTL. It reads no chunk. For small
// files, see [SmallFileSource]. ctx also limits all reads of the file.
//
// Errors are of type [*fs.PathError]. In every process, they wrap [fs.ErrNotExist] if the source has no such file,
// [fs.ErrPermission] if it refuses access, and [fs.ErrInvalid] if the name is empty or too long. They wrap
// [peercache.ErrOverloaded] if the call of the source has waited for Options.LoadTimeout because Options.MaxLoads was
// reached.
func (c *Cache) Open(ctx context.Context, name string) (*File, error) {
	if err := checkName(name); err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	e, err := c.version(ctx, versionKey(name))
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return newFile(ctx, c, name, e), nil
}

// version returns the entry of a version's key. Its Version is not nil.
func (c *Cache) version(ctx context.Context, key string) (entry, error) {
	e, err := getInTurn(ctx, c.versions, key, c.opts.LoadTimeout)
	switch {
	case errors.Is(err, peercache.ErrNotFound):
		return entry{}, fs.ErrNotExist
	case err != nil:
		return entry{}, err
	case e.Version == nil || e.Version.Info.Size < 0:
		return entry{}, fmt.Errorf("blob: a peer sent no version: does another cache have the name %s?", c.Name())
	}
	return e, nil
}

// isCurrent asks the source whether it has a version of a file now.
func (c *Cache) isCurrent(ctx context.Context, name string, v *version) (bool, error) {
	e, err := c.version(ctx, name+restatSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && e.Version.isSame(v), err
}

// chunk returns a chunk from the cluster. It waits up to patience for a permit of MaxLoads.
func (c *Cache) chunk(ctx context.Context, k chunkKey, patience time.Duration) (string, error) {
	e, err := getInTurn(ctx, c.entries, k.String(), patience)
	if _, atPeer := errors.AsType[*peercache.PeerError](err); atPeer && c.opts.Local && !errors.Is(err, peercache.ErrOverloaded) {
		e, err = getInTurn(ctx, c.versions, k.String(), patience) // the owner may have other files than this process
	}
	switch {
	case err != nil:
		return "", err
	case int64(len(e.Data)) != k.length():
		return "", fmt.Errorf("blob: chunk %d has %d bytes, want %d: does another cache have the name %s?", k.index, len(e.Data), k.length(), c.Name())
	}
	return e.Data, nil
}

// isHere reports whether this process has a chunk in memory.
func (c *Cache) isHere(k chunkKey) bool {
	_, ok := c.entries.Peek(k.String())
	return ok
}

// hasFreePermit estimates whether one more chunk could be loaded without waiting. The owners of the chunks do not say
// how busy they are. But chunks are spread evenly, so each owner loads about as many as this process does, and about as
// many as the readers of one process ask for.
func (c *Cache) hasFreePermit() bool {
	return max(c.fetching.Load(), c.loader.busy()) < int64(c.opts.MaxLoads)
}

// getInTurn is Get, and asks again while MaxLoads refuses the load, until patience has passed.
func getInTurn(ctx context.Context, cache *peercache.Cache[entry], key string, patience time.Duration) (entry, error) {
	e, err := cache.Get(ctx, key)
	if err == nil {
		return e, nil
	}
	var waits backoff
	for refused := time.Now(); errors.Is(err, peercache.ErrOverloaded) && time.Since(refused) < patience; {
		if !sleep(ctx, waits.next()) {
			return entry{}, ctx.Err()
		}
		e, err = cache.Get(ctx, key)
	}
	return e, err
}

// Name returns the name given to New.
func (c *Cache) Name() string { return c.entries.Name() }

// Owner returns the URL of the process that owns the version of a file, or "" if this process keeps its own versions:
// without a node, and with a local source. The chunks have owners of their own.
func (c *Cache) Owner(name string) string { return c.versions.Owner(versionKey(name)) }

// Stats returns the statistics of this process, for versions and chunks together. So Loads counts the calls of Stat and
// the chunks that were read, without their retries. The metrics of a node leave out the calls of Stat if the source is
// local (see [Options].Local).
func (c *Cache) Stats() peercache.Stats {
	s := c.entries.Stats()
	if c.versions != c.entries {
		addStats(&s, c.versions.Stats())
	}
	return s
}

// addStats adds the statistics of a cache without a node to s.
func addStats(s *peercache.Stats, o peercache.Stats) {
	s.Gets += o.Gets
	s.Hits += o.Hits
	s.StaleHits += o.StaleHits
	s.Loads += o.Loads
	s.LoadErrors += o.LoadErrors
	s.LoadCalls += o.LoadCalls
	s.LoadTime += o.LoadTime
	s.LoadNanos = int64(s.LoadTime)
	s.Overloads += o.Overloads
	s.Evictions += o.Evictions
	s.Expirations += o.Expirations
	s.Entries += o.Entries
	s.Bytes += o.Bytes
	s.MaxBytes += max(o.MaxBytes, 0)
	s.RunningLoads += o.RunningLoads
	s.QueuedLoads += o.QueuedLoads
	s.LoadsFailingFor = max(s.LoadsFailingFor, o.LoadsFailingFor)
	s.LoadDurations.Sum += o.LoadDurations.Sum
	for i, n := range o.LoadDurations.Counts {
		s.LoadDurations.Counts[i] += n
	}
}

// Close frees the cache's memory, and its name on the node. Later calls fail.
func (c *Cache) Close() {
	c.entries.Close()
	c.versions.Close()
	if c.previous != nil {
		c.previous.close()
	}
}
