package blob

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

// A source refuses a chunk for one of two reasons. Either the file has changed, and the cluster has to forget its
// version. Or the requests reach several mirrors that give one file different versions. A Remove does not help then, and
// one for each failed read would be a storm.

const (
	// probes is how often the source is asked whether it still reports a refused version as current. If requests reach
	// one of two mirrors at random, three probes show that 7 times in 8.
	probes = 3

	// For conflictMemory after it has seen mirrors differ, a process sends one Remove in removeEvery. Files that really
	// change still get their new version then (both arbitrary).
	conflictMemory = time.Minute
	removeEvery    = 10 * time.Second
)

var errMirrors = fmt.Errorf("%w, or the origin has mirrors that differ in their validators: it refuses versions that it "+
	"reports as current. Give each file the same ETag and Last-Modified on all mirrors, or read from only one", ErrChanged)

// changes is what a process knows about the versions that the source has refused.
type changes struct {
	checks singleflight.Group // by name and version

	mu           sync.Mutex // guards the fields below
	lastConflict time.Time
	lastRemove   time.Time
}

// refused returns the error for a read whose version the source has refused. If the version is gone, the cluster has
// forgotten it by then.
func (c *Cache) refused(ctx context.Context, name string, v *version) error {
	// The check does not end with ctx, because all readers of the version share it. LoadTimeout bounds its steps.
	select {
	case <-c.changes.checks.DoChan(name+separator+v.Info.Version, func() (any, error) {
		c.forgetIfGone(context.WithoutCancel(ctx), name, v)
		return struct{}{}, nil
	}):
	case <-ctx.Done():
	}
	if c.changes.hasConflict() {
		return errMirrors
	}
	return ErrChanged
}

// forgetIfGone removes a refused version from the cluster. If the source still reports that version as current, it notes
// a conflict between mirrors instead.
func (c *Cache) forgetIfGone(ctx context.Context, name string, v *version) {
	isCached := func() bool {
		e, err := c.version(ctx, versionKey(name))
		return err == nil && e.Version.isSame(v)
	}
	if !isCached() {
		return
	}
	for range probes {
		isCurrent, err := c.isCurrent(ctx, name, v)
		if isCurrent {
			c.changes.noteConflict()
			return
		}
		if err != nil {
			break
		}
	}
	if !c.changes.mayRemove() {
		return
	}
	// Other readers of the version may still find all their chunks in memory.
	_ = c.entries.Remove(ctx, versionKey(name), keepChunks) // a peer that does not acknowledge in time gets the removal later

	// The probes may all have reached one mirror, while the owner of the version reaches another.
	if isCached() {
		c.changes.noteConflict()
	}
}

func (c *changes) noteConflict() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastConflict = time.Now()
}

func (c *changes) hasConflict() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.lastConflict) < conflictMemory
}

// mayRemove reports whether a version may be removed now, and notes that it is.
func (c *changes) mayRemove() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.lastConflict) < conflictMemory && time.Since(c.lastRemove) < removeEvery {
		return false
	}
	c.lastRemove = time.Now()
	return true
}
