package engine

import (
	"math"
	"time"
	"unsafe"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/lru"
)

// A record is an item as the LRU stores it: half the size, and a single pointer for the garbage
// collector if the value is bytes. Its expiry follows from the time at which the LRU drops it.
//
// It has only four fields, because the compiler keeps larger structs in memory instead of registers.
// With a field for each number, a hit took a quarter longer.
type record struct {
	data     *byte
	ref      unsafe.Pointer // item.value if the record is inflated, otherwise item.decoded
	sizeRing uint64         // item.size, and item.ring in the upper half
	rest     uint64         // item.lead in leadUnits, and from the bits below on: flags, item.failures and item.epoch
}

const (
	flagsShift    = 32
	failuresShift = 40
	epochShift    = 48

	// leadUnit lets a record have a lead of 248 days, before or after the expiry. A longer one is cut.
	leadUnit = 10 * time.Millisecond
)

type recordFlags uint8

const (
	copiedRecord recordFlags = 1 << iota
	notFoundRecord
	inflatedRecord
	bareRecord // the value has size bytes, which are not stored
	wantedRecord
	finalRecord

	custodyShift = 6 // the remaining bits are item.custody
)

// recordOf returns the record of an item, and its terms for the LRU. That keeps an item for as long as it may be
// served or rescued, and evicts copies first.
func recordOf(it *item, cfg *Config) (record, lru.Terms) {
	lead := min(max(it.lead/leadUnit, math.MinInt32), math.MaxInt32)
	terms := lru.Terms{Size: it.charge(), Expires: it.expires, Minor: it.copied}
	flags := recordFlags(it.custody) << custodyShift
	if it.copied {
		if cfg.CopyTTL < 0 { // a cache that keeps no copies rescues none
			lead = 0
		}
		flags |= copiedRecord
		terms.Expires = clock.After(it.renewAt(), lead*leadUnit) // the end of the copy stays exact
	}
	if it.canBeStale() {
		terms.Expires += int64(cfg.StaleFor)
	}
	if it.wanted {
		flags |= wantedRecord
	}
	if it.final {
		flags |= finalRecord
	}
	if it.notFound {
		flags |= notFoundRecord
	}
	ref := unsafe.Pointer(it.decoded)
	if it.inflated {
		ref, flags = it.value, flags|inflatedRecord
	}
	if len(it.bytes) != int(it.size) {
		flags |= bareRecord
	}
	return record{
		data: unsafe.StringData(it.bytes), ref: ref,
		sizeRing: uint64(it.size) | uint64(it.ring)<<32,
		rest:     uint64(uint32(lead)) | uint64(flags)<<flagsShift | uint64(it.failures)<<failuresShift | uint64(it.epoch)<<epochShift,
	}, terms
}

// item is the inverse of recordOf, for a record that the LRU drops at a given time.
func (rec record) item(dropAt int64, cfg *Config) item {
	it := item{
		bytes: rec.bytes(), decoded: rec.decoded(), expires: dropAt, lead: rec.lead(), size: rec.size(), ring: rec.ring(),
		failures: uint8(rec.rest >> failuresShift), epoch: invalidation.Epoch(rec.rest >> epochShift),
		custody:  custody(rec.flags() >> custodyShift),
		copied:   rec.has(copiedRecord),
		notFound: rec.has(notFoundRecord),
		inflated: rec.has(inflatedRecord),
		final:    rec.has(finalRecord),
		wanted:   rec.has(wantedRecord),
	}
	if it.inflated {
		it.value = rec.ref
	}
	if it.canBeStale() {
		it.expires -= int64(cfg.StaleFor)
	}
	return it
}

func (rec record) size() uint32              { return uint32(rec.sizeRing) }
func (rec record) ring() uint32              { return uint32(rec.sizeRing >> 32) }
func (rec record) lead() time.Duration       { return time.Duration(int32(rec.rest)) * leadUnit }
func (rec record) flags() recordFlags        { return recordFlags(rec.rest >> flagsShift) }
func (rec record) has(flag recordFlags) bool { return rec.flags()&flag != 0 }

func (rec record) decoded() *decoded {
	if rec.has(inflatedRecord) {
		return nil
	}
	return (*decoded)(rec.ref)
}

// bytes returns the encoded value, as recordOf was given it.
func (rec record) bytes() string {
	if rec.has(bareRecord) {
		return ""
	}
	return unsafe.String(rec.data, int(rec.size()))
}
