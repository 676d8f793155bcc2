package engine

import (
	"errors"
	"runtime/debug"
	"sync"
	"time"
	"unsafe"

	"github.com/peercache/peercache/internal/invalidation"
)

// An item is one key's value and its state, as code works with it. In memory it is a record.
type item struct {
	bytes   string   // the encoded value; empty in a cache of Go values without a node
	value   Ref      // the Go value, if the item is inflated
	decoded *decoded // what its readers share until then, or its error; otherwise nil
	expires int64    // by package clock; of a copy, the expiry at the key's owner

	// lead is how long before the expiry requests begin to ask for a new value: see renewAt.
	lead time.Duration

	size uint32 // of bytes; in a cache of Go values without a node, the memory of the Go value
	ring uint32 // version of the ring under which copied was decided

	// valueSize is the memory of the Go value beside bytes. A record has no room for it, so only [Entries.update] knows it.
	valueSize uint32

	copied   bool // a copy of another node's entry, or a value loaded because no owner could be asked
	notFound bool // the loader said that the key has no value; bytes then describe its error, and decoded has that
	noStore  bool // for the callers that wait, and not stored
	inflated bool // it holds the Go value, and is charged for it
	final    bool // it may be from before a change, and is never stale: see changes
	wanted   bool // it was requested since renewAt, before its expiry

	// epoch is that in which the item's load began, or its Set. It is 0 for an item that a peer has brought.
	epoch    invalidation.Epoch
	custody  custody
	failures uint8 // loads in a row that failed to replace it
}

// A custody is the state of an item whose holders are other processes. Most items have none.
type custody uint8

const (
	entrusted custody = 1 + iota // this process keeps the item in place of its holders, until they have it
	retired                      // this process is leaving, and the holders have answered for the item
)

// renewAt returns the time from which requests ask for a new value. For most items that is the expiry.
//
//   - It is earlier for an entry that is to be reloaded before it expires.
//   - It is earlier for a copy, which is no longer served then. It stays in memory in case its owner dies.
//   - It is later for a stale entry whose last reload has failed.
func (it *item) renewAt() int64 { return it.expires - int64(it.lead) }

// freshUntil returns the time from which the item is not served, or only as a stale one.
func (it *item) freshUntil() int64 {
	if it.copied {
		return it.renewAt()
	}
	return it.expires
}

// ttlAt returns for how long after a time a peer may keep the item. Its copy expires when the item may be
// reloaded. Otherwise the owner would not notice that a key is hot in other processes.
func (it *item) ttlAt(at int64) time.Duration {
	return time.Duration(max(min(it.renewAt(), it.expires)-at, 0)).Truncate(time.Millisecond)
}

// asCopy turns an item into a copy that is served until a given time at most.
func (it *item) asCopy(until int64) {
	it.lead = time.Duration(it.expires - min(it.freshUntil(), until))
	it.copied = true
}

// endAt makes an item final, and expire at a time at the latest.
func (it *item) endAt(until int64) {
	it.expires, it.lead, it.final = min(it.expires, until), 0, true
}

// canBeStale reports whether the item may be served after its expiry, if its cache has a StaleFor.
func (it *item) canBeStale() bool { return !it.copied && !it.notFound && !it.final }

// err returns the error of an item that remembers that the key has no value.
func (it *item) err() error {
	switch {
	case !it.notFound:
		return nil
	case it.decoded == nil:
		return ErrNotFound
	}
	return it.decoded.err
}

// notFoundOf returns an item that remembers that a key has no value, with an error that says more than ErrNotFound.
// The error is charged size, beside its description.
func notFoundOf(err error, size uint32, description string, expires int64) item {
	return item{
		bytes: description, size: uint32(len(description)), decoded: &decoded{err: err, size: size},
		notFound: true, expires: expires,
	}
}

// A failure marks the error of an item that is never served.
type failure struct{ error }

// failureOf returns an item that remembers the error of a load. It is stored, charged and invalidated like any
// other, but never served: only a load of its key finds it.
func failureOf(err error, size uint32, expires int64, epoch invalidation.Epoch) item {
	return item{decoded: &decoded{err: failure{err}}, notFound: true, size: size, expires: expires, epoch: epoch}
}

// failure returns the error of an item of failureOf, and nil for any other item.
func (it *item) failure() error {
	f, _ := it.err().(failure) //nolint:errorlint // itself
	return f.error
}

func (it *item) isFailure() bool { return it.notFound && it.failure() != nil }

// charge returns how much an item counts against MaxBytes, beside its key and lru.Overhead.
func (it *item) charge() int64 {
	n := int64(unsafe.Sizeof(record{})) + int64(it.size) + int64(it.valueSize)
	if it.decoded != nil {
		n += decodedSize
		if it.notFound { // otherwise a reader may be decoding it
			n += int64(it.decoded.size)
		}
	}
	return n
}

// inflate makes an item hold its Go value, which the first reader has decoded.
func (it *item) inflate() {
	it.value, it.valueSize, it.inflated, it.decoded = it.decoded.value, it.decoded.size, true, nil
}

// A decoded lets the first readers of an entry share one call of the decoder.
type decoded struct {
	once  sync.Once
	size  uint32 // the memory that value takes beside the item's bytes
	value Ref
	err   error
}

// decodedSize is what the allocator takes for a decoded.
const decodedSize = (int64(unsafe.Sizeof(decoded{})) + 15) &^ 15

// errGoexit stands for the value of the panic, if user code has ended its goroutine.
var errGoexit = errors.New("runtime.Goexit called")

// get decodes bytes the first time, and measures the value if it is to be stored. A panic becomes an error, because the
// codec is the user's code and the bytes may be a peer's: otherwise it would end a process that only reads. The codec
// runs under the Once, because a second reader of the entry has to wait for the same result anyway.
func (d *decoded) get(bytes string, cfg *Config, measures bool) (Ref, error) {
	d.once.Do(func() {
		defer func() {
			if v := recover(); v != nil {
				d.err = cfg.Errors.Panic(v, debug.Stack())
			}
		}()
		d.err = errGoexit // stays if Decode ends the goroutine
		if d.value, d.err = cfg.Decode(bytes); d.err == nil && measures && cfg.Measure != nil {
			d.size = cfg.Measure(d.value, bytes)
		}
	})
	return d.value, d.err
}
