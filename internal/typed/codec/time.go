package codec

import (
	"encoding/binary"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A time travels with its zone, so that AddDate and Format give the same results in all processes. Its reading
// of the monotonic clock means nothing in another process, and stays behind.

// The sorts of zones.
const (
	utcZone = iota // nothing follows it
	fixedZone
	namedZone
	localZone
)

// A zone is what travels of a time's location.
type zone struct {
	sort               uint64
	name, abbreviation string // "Europe/Berlin" and "CEST"
	offset             int64
}

func timeOf(v reflect.Value) time.Time {
	t, ok := reflect.TypeAssert[time.Time](v)
	if !ok {
		t, _ = reflect.TypeAssert[time.Time](v.Convert(timeType))
	}
	return t
}

// A *time.Location is encoded as 0 for nil, or as 1 and this instant in its zone. A machine that lacks the zone uses
// the offset of that instant: the beginning of 2026 (arbitrary).
const locationInstant = 1767225600

func (e *encoder) location(l *time.Location) {
	if l == nil {
		e.uint(0)
		return
	}
	e.uint(1)
	e.time(time.Unix(locationInstant, 0).In(l))
}

func (d *decoder) location() *time.Location {
	if d.uint() == 0 {
		return nil
	}
	return d.time().Location()
}

func locationOf(v reflect.Value) *time.Location {
	l, _ := reflect.TypeAssert[*time.Location](v)
	return l
}

func (e *encoder) time(t time.Time) {
	e.int(t.Unix())
	e.uint(uint64(t.Nanosecond()))
	location := t.Location()
	if location == time.UTC {
		e.uint(utcZone)
		return
	}
	abbreviation, offset := t.Zone()
	switch start, end := t.ZoneBounds(); {
	case location == time.Local:
		e.uint(localZone)
	case start.IsZero() && end.IsZero() && abbreviation == location.String():
		e.uint(fixedZone) // FixedZone("CET", 3600) has no summer time, unlike the zone of that name
	default:
		e.uint(namedZone)
	}
	if !keepsLocation(location, offset) {
		e.zonedTimes++
	}
	e.string(location.String())
	e.string(abbreviation)
	e.int(int64(offset))
}

// keepsLocation reports whether a location other than UTC is decoded as the same pointer, which is what == compares.
// Package time has one shared location for each unnamed offset of whole hours.
func keepsLocation(l *time.Location, offset int) bool {
	return l == time.Local || l.String() == "" && offset%3600 == 0
}

func (d *decoder) time() time.Time {
	t := time.Unix(d.int(), int64(d.uint()))
	z := zone{sort: d.uint()}
	if z.sort == utcZone {
		return t.UTC()
	}
	z.name, z.abbreviation, z.offset = d.string(), d.string(), d.int()
	if z.sort == localZone && z.name == time.Local.String() && z.fits(t) {
		return t
	}
	l := z.locations()
	if l.named != nil && z.fits(t.In(l.named)) {
		return t.In(l.named)
	}
	return t.In(l.fixed)
}

// fits reports whether a time has the offset of the zone. Machines may have other rules for the same name.
func (z zone) fits(t time.Time) bool {
	_, offset := t.Zone()
	return int64(offset) == z.offset
}

// locations are the two that a zone can become.
type locations struct {
	named *time.Location // nil if this machine lacks it
	fixed *time.Location
}

// Bounds of knownZones. The world has some 600 zones, with a few offsets each, and names of up to 32 bytes.
const (
	maxZones    = 4096
	maxZoneName = 128
)

var (
	knownZones sync.Map // of locations, by zone: time.LoadLocation reads a file, and allocates kilobytes
	zoneCount  atomic.Int64
)

func (z zone) locations() locations {
	if l, ok := knownZones.Load(z); ok {
		return l.(locations)
	}
	if len(z.name)+len(z.abbreviation) > maxZoneName {
		return locations{fixed: z.fixed()}
	}
	z.name, z.abbreviation = strings.Clone(z.name), strings.Clone(z.abbreviation) // they are parts of a value
	l := locations{fixed: z.fixed()}
	if z.sort != fixedZone && z.name != "Local" {
		l.named, _ = time.LoadLocation(z.name)
	}
	if zoneCount.Add(1)%maxZones == 0 {
		knownZones.Clear()
	}
	knownZones.Store(z, l)
	return l
}

// fixed returns a location whose offset never changes.
func (z zone) fixed() *time.Location {
	if z.name != z.abbreviation {
		// time.FixedZone has one string for both. This is a file of RFC 8536 with one offset and no transitions.
		file := append([]byte("TZif"), make([]byte, 32)...)
		for _, n := range []int64{1, int64(len(z.abbreviation)) + 1, z.offset} {
			file = binary.BigEndian.AppendUint32(file, uint32(n))
		}
		if l, err := time.LoadLocationFromTZData(z.name, append(file, "\x00\x00"+z.abbreviation+"\x00"...)); err == nil {
			return l
		}
	}
	return time.FixedZone(z.name, int(z.offset))
}
