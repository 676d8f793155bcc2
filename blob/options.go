package blob

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"time"

	"github.com/peercache/peercache"
)

const (
	defaultMaxBytes    = 256 << 20
	defaultTTL         = time.Minute
	defaultChunkSize   = 1 << 20          // a request then costs little beside its bytes
	defaultReadAhead   = 4                // hides 20 ms of latency at 200 MiB/s
	defaultMaxLoads    = 64               // each load holds a chunk beyond MaxBytes
	defaultLoadTimeout = 30 * time.Second // 64 loads at once then need about 2 MiB/s

	// maxChunkSize leaves room for the serialization in a value of 16 MiB.
	maxChunkSize = 15 << 20
)

// Options configures a [Cache]. A nil *Options and the zero value of each field mean the defaults.
type Options struct {
	// Node shares the files with the other processes of the node's cluster. Default nil: the cache serves only this
	// process.
	Node *peercache.Node

	// MaxBytes limits what this process holds for the cluster, versions and chunks together. Default 256 MiB, or only
	// the node's limit if [peercache.NodeOptions].MaxBytes is set. With a negative number, the cache stores nothing.
	//
	// The manual says [what readers need] beyond the limit.
	//
	// [what readers need]: https://github.com/peercache/peercache/blob/main/docs/files.md#memory
	MaxBytes int64

	// TTL is how long Open may return a version without asking the source. The chunks of a version that is still
	// current are not read again, unless it is [Info].Guessed. Default 1 minute; with a negative duration, each Open
	// asks.
	TTL time.Duration

	// NotFoundTTL is how long the cache remembers that a file does not exist (negative caching). Set it to some seconds
	// if the public chooses the names. Remove drops the answer. Default 0: each Open of a missing file asks the source.
	NotFoundTTL time.Duration

	// StaleFor keeps files available while the source is down. For this long after the TTL, Open returns the known
	// version at once, and asks the source in the background. So the first Open after a pause may return a version
	// that was replaced up to TTL + StaleFor ago. Default 0.
	//
	// A refusal such as a 403 counts as an outage, so a cached file stays available after the source has forbidden it.
	// S3 also answers 403 for a deleted file if the client lacks s3:ListBucket. Call Remove to drop the file at once.
	StaleFor time.Duration

	// Replicas is [peercache.Options].Replicas for versions and chunks. Default 0.
	Replicas int

	// ChunkSize is the unit in which files are read from the source, stored, and sent between processes. For small
	// reads at random offsets, choose about the size of a read. Default 1 MiB. New panics if it is negative or over
	// 15 MiB. Processes with different sizes work together, but share no chunks.
	ChunkSize int

	// ReadAhead is how many chunks a sequential reader fetches in advance, while MaxLoads leaves room for that.
	// Default 4; negative means none.
	//
	// All readers of the cache together hold at most MaxBytes in advance, or ReadAhead chunks if that is more. A reader
	// drops its share if it stays at one chunk for a second, and for ten times as long as that chunk took to arrive.
	ReadAhead int

	// MaxLoads is how many calls of the source this process makes at once. Reads wait for their turn until their
	// context ends, unlike [Cache.Open]. Default 64; negative means no limit.
	MaxLoads int

	// LoadTimeout is how long the source may take for a chunk or a Stat, retries included. A call that delivers
	// nothing for a quarter of this time is canceled and repeated, twice at most, and that time does not count.
	// Default 30 seconds, also if negative.
	LoadTimeout time.Duration

	// Local is for a Source of your own that may have other files in each process, as during a deploy. Each process
	// then calls Stat itself, and reads a chunk itself if the chunk's owner cannot. With a Node, a sixteenth of
	// MaxBytes is set aside for these versions and chunks. The node does not count that part against its own MaxBytes.
	Local bool

	// Logger receives the log of [Cache.Handler], with at most one error a second. Default slog.Default().
	Logger *slog.Logger
}

// withDefaults returns a copy of o with the defaults filled in.
func (o *Options) withDefaults() Options {
	var opts Options
	if o != nil {
		opts = *o
	}
	if opts.ChunkSize < 0 || opts.ChunkSize > maxChunkSize {
		panic(fmt.Sprintf("blob: Options.ChunkSize is %d: it may be up to %d bytes, or 0 for the default", opts.ChunkSize, maxChunkSize))
	}
	if opts.Node != nil {
		if ofNode := opts.Node.Stats().MaxBytes; ofNode > 0 {
			opts.MaxBytes = min(cmp.Or(opts.MaxBytes, ofNode), ofNode)
		}
	}
	opts.MaxBytes = cmp.Or(opts.MaxBytes, defaultMaxBytes)
	opts.TTL = cmp.Or(opts.TTL, defaultTTL)
	opts.ChunkSize = cmp.Or(opts.ChunkSize, defaultChunkSize)
	opts.ReadAhead = max(cmp.Or(opts.ReadAhead, defaultReadAhead), 0)
	if opts.MaxLoads = cmp.Or(opts.MaxLoads, defaultMaxLoads); opts.MaxLoads < 0 {
		opts.MaxLoads = math.MaxInt32
	}
	opts.LoadTimeout = min(cmp.Or(max(opts.LoadTimeout, 0), defaultLoadTimeout), chunkTTL) // so that sums cannot overflow
	opts.Logger = cmp.Or(opts.Logger, slog.Default())
	return opts
}

// ofEntries returns the options for the cache that holds the entries.
func (o *Options) ofEntries() peercache.Options {
	return peercache.Options{
		Node: o.Node, MaxBytes: o.MaxBytes, Replicas: o.Replicas,
		MaxTTL: max(chunkTTL, o.TTL), NotFoundTTL: o.NotFoundTTL, StaleFor: o.StaleFor,
		MaxLoads: o.MaxLoads, LoadTimeout: withStalls(o.LoadTimeout),
		Errors: []error{ErrChanged, io.ErrUnexpectedEOF, fs.ErrInvalid},
	}
}
