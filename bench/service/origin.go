package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/peercache/peercache/bench/internal/user"
)

const (
	// queryTime is how long a load takes. Arbitrary: a query by primary key in another zone.
	queryTime = 2 * time.Millisecond

	// The lengths of the values in peercache's encoding are spread evenly between these two. A single
	// length would favour the store whose allocator has a size class that it just fills.
	leastSize, mostSize = 256, 1792
	meanSize            = (leastSize + mostSize) / 2
)

// An origin stands in for the database of a cluster. It has a version of each row, in a file that
// all processes map into their memory. So it costs next to no CPU time, and every process can tell
// exactly whether a value is old. An origin is safe for concurrent use.
type origin struct {
	path    string
	mapping []byte
	queries *atomic.Int64
	rows    []versions
}

// versions are those of one row.
type versions struct {
	latest    atomic.Uint32
	confirmed atomic.Uint32 // the highest whose removal from the cache has returned
}

// headSize is the room for origin.queries at the beginning of the file.
const headSize = 8

func originSize(rows int) int { return headSize + rows*int(unsafe.Sizeof(versions{})) }

// createOrigin creates an origin in a temporary file. The caller must call unlink and close.
func createOrigin(rows int) (*origin, error) {
	file, err := os.CreateTemp("", "peercache-origin-")
	if err != nil {
		return nil, err
	}
	var o *origin
	if err = errors.Join(file.Truncate(int64(originSize(rows))), file.Close()); err == nil {
		o, err = openOrigin(file.Name(), rows)
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(file.Name()))
	}
	return o, nil
}

// openOrigin opens an origin that createOrigin has made.
func openOrigin(path string, rows int) (*origin, error) {
	mapping, err := mapFile(path, originSize(rows))
	if err != nil {
		return nil, fmt.Errorf("mapping the origin: %w", err)
	}
	return &origin{
		path:    path,
		mapping: mapping,
		queries: (*atomic.Int64)(unsafe.Pointer(&mapping[0])),
		rows:    unsafe.Slice((*versions)(unsafe.Pointer(&mapping[headSize])), rows),
	}, nil
}

// load is the loader of all stores. It reads the row when the query begins, as a database takes
// its snapshot then.
func (o *origin) load(key string) (*user.User, error) {
	row, err := rowOf(key)
	if err != nil {
		return nil, err
	}
	o.queries.Add(1)
	version := o.latest(row)
	time.Sleep(queryTime)
	u := user.New(strings.Repeat("b", sizeOf(row)-user.Fixed))
	u.ID = idOf(row, version)
	return u, nil
}

// sizeOf returns the length of a row's value. The step is near the golden section of the range, so that
// the first few rows, which are the hottest, already have about the mean length.
func sizeOf(row int) int {
	const step = 950
	return leastSize + (meanSize-leastSize+row*step)%(mostSize-leastSize+1)
}

// loads returns the number of loads in all processes.
func (o *origin) loads() int64 { return o.queries.Load() }

func (o *origin) latest(row int) uint32    { return o.rows[row].latest.Load() }
func (o *origin) confirmed(row int) uint32 { return o.rows[row].confirmed.Load() }

// change changes a row, and returns its new version.
func (o *origin) change(row int) uint32 { return o.rows[row].latest.Add(1) }

// confirm notes that the removal of a row's key has returned. Changes of one row may overlap, so an
// earlier one may be confirmed later.
func (o *origin) confirm(row int, version uint32) {
	for before := o.confirmed(row); before < version; before = o.confirmed(row) {
		o.rows[row].confirmed.CompareAndSwap(before, version)
	}
}

// unlink removes the file. Origins that are open remain usable.
func (o *origin) unlink() error { return os.Remove(o.path) }

func (o *origin) close() error { return unmap(o.mapping) }

// The ID of a value says which row it is, and in which version.
func idOf(row int, version uint32) int64              { return int64(row)<<32 | int64(version) }
func identify(u *user.User) (row int, version uint32) { return int(u.ID >> 32), uint32(u.ID) }

const keyPrefix = "user:"

func keyOf(row int) string          { return keyPrefix + strconv.Itoa(row) }
func rowOf(key string) (int, error) { return strconv.Atoi(strings.TrimPrefix(key, keyPrefix)) }
