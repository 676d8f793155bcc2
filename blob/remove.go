package blob

import (
	"context"
	"io/fs"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/typed/cascade"
)

// maxRemovals bounds the goroutines of one Remove (arbitrary).
const maxRemovals = 256

// Remove drops the versions and the chunks of files, in all processes. It has the same rules and errors as
// [peercache.Cache.Remove]. An invalid name removes nothing.
//
// Names match literally, as they are passed to Open: "img/a b.png". With a leading slash, with the escapes of a URL or with
// a wildcard, Remove returns nil and the file stays.
//
// Each name costs as much as a call of [Cache.RemovePrefix], so prefer RemovePrefix for many files.
func (c *Cache) Remove(ctx context.Context, names ...string) error {
	for _, name := range names {
		if err := checkName(name); err != nil {
			return &fs.PathError{Op: "remove", Path: name, Err: err}
		}
	}
	// The calls run at once, so that a dead peer does not delay each in turn.
	var calls errgroup.Group
	calls.SetLimit(maxRemovals)
	calls.Go(func() error { return c.entries.Remove(ctx, names...) })
	if c.previous != nil {
		calls.Go(func() error { return c.previous.removeVersions(ctx, names) })
	}
	for _, name := range names {
		// The removal of the name does not cascade without a node, nor in processes of v0.3.0.
		calls.Go(func() error { return c.entries.RemovePrefix(ctx, name+separator) })
		if c.previous != nil {
			calls.Go(func() error { return c.previous.removeChunks(ctx, name) })
		}
	}
	return calls.Wait()
}

// RemovePrefix is like [Cache.Remove] for all files whose names begin with prefix. For a directory, end the prefix with
// a slash: "img/" drops img/logo.png, and "img" also drops imgs.zip. The empty prefix is an error: use [Cache.Clear].
func (c *Cache) RemovePrefix(ctx context.Context, prefix string) error {
	if err := checkName(prefix); err != nil {
		return &fs.PathError{Op: "remove", Path: prefix, Err: err}
	}
	var calls errgroup.Group
	calls.Go(func() error { return c.entries.RemovePrefix(ctx, prefix) })
	if c.previous != nil {
		calls.Go(func() error { return c.previous.removeVersionsWithPrefix(ctx, prefix) })
	}
	return calls.Wait()
}

// Clear is like [Cache.Remove] for all files.
func (c *Cache) Clear(ctx context.Context) error {
	var calls errgroup.Group
	calls.Go(func() error { return c.entries.Clear(ctx) })
	if c.previous != nil {
		calls.Go(func() error { return c.previous.clearVersions(ctx) })
	}
	return calls.Wait()
}

var _ cascade.Value = entry{}

// Cascade makes each process drop the chunks of the files whose names are removed. A [peercache.Client] removes only the names.
func (entry) Cascade(names cascade.Removed) (prefixes []string) {
	if slices.Contains(names, keepChunks) {
		return nil
	}
	for _, name := range names {
		prefixes = append(prefixes, name+separator)
	}
	return prefixes
}

// invalidated is called in every process for each removal from the shared cache.
func (c *Cache) invalidated(i peercache.Invalidation) {
	<-c.made // a peer's removal may arrive before New has returned
	if c.fsys != nil {
		c.fsys.forgetHashes(i.Keys, i.Prefix)
	}
	if c.previous != nil {
		c.previous.translate(i)
	}
	if c.versions == c.entries {
		return
	}
	// A cache without a node fails only if it is closed, or for a key that it cannot hold.
	switch ctx := context.Background(); {
	case len(i.Keys) > 0:
		for _, prefix := range (entry{}).Cascade(i.Keys) {
			_ = c.versions.RemovePrefix(ctx, prefix)
		}
		_ = c.versions.Remove(ctx, i.Keys...)
	case i.Prefix != "":
		_ = c.versions.RemovePrefix(ctx, i.Prefix)
	default:
		_ = c.versions.Clear(ctx)
	}
}
