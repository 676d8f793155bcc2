package blob

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/peercache/peercache"
)

// A previousRelease carries removals to and from processes of v0.2.0, during a deploy.
//
// Those processes keep versions by name in the cache name.info. They keep chunks in the cache of our entries, as
// another type, under keys such as "5:a.iso:2:4194304:v7". A process is never asked to load a type that it does not
// have, so the two releases share neither versions nor chunks. Removals reach all types.
type previousRelease struct {
	entries  *peercache.Cache[entry]
	versions *peercache.Cache[entry] // stores nothing, and is never read
}

func newPreviousRelease(entries *peercache.Cache[entry], node *peercache.Node) *previousRelease {
	load := func(context.Context, string) (entry, time.Duration, error) { return entry{}, 0, errors.ErrUnsupported }
	return &previousRelease{entries, peercache.New(entries.Name()+".info", load, &peercache.Options{Node: node, MaxBytes: -1})}
}

func (p *previousRelease) removeVersions(ctx context.Context, names []string) error {
	return p.versions.Remove(ctx, names...)
}

// removeVersionsWithPrefix leaves the chunks: their keys have no common prefix.
func (p *previousRelease) removeVersionsWithPrefix(ctx context.Context, prefix string) error {
	return p.versions.RemovePrefix(ctx, prefix)
}

func (p *previousRelease) clearVersions(ctx context.Context) error { return p.versions.Clear(ctx) }

// removeChunks leaves out the colon after the name, so that translate does not take the call for one of
// v0.2.0. The length already keeps the prefix from matching the chunks of other names.
func (p *previousRelease) removeChunks(ctx context.Context, name string) error {
	return p.entries.RemovePrefix(ctx, strconv.Itoa(len(name))+":"+name)
}

// translate drops our entries of a file if an invalidation is the Remove of that file by v0.2.0.
func (p *previousRelease) translate(i peercache.Invalidation) {
	length, rest, _ := strings.Cut(i.Prefix, ":")
	name, ok := strings.CutSuffix(rest, ":")
	if !ok || name == "" || length != strconv.Itoa(len(name)) {
		return
	}
	// Each process does this, so none has to wait for the others. With a context that has ended, the calls do not.
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = p.entries.Remove(ctx, name)
	_ = p.entries.RemovePrefix(ctx, name+separator)
}

func (p *previousRelease) close() { p.versions.Close() }
