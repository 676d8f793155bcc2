package blob_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/blob"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/testtier"
)

func TestRemovalsDropVersionsAndChunksEverywhere(t *testing.T) {
	for _, local := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			o := newOrigin()
			_, caches := newCluster(t, blob.Options{ChunkSize: 100, Local: local}, o)
			names := []string{"img/a", "img/sub/b", "imgs", "a\x00b", "other"}
			for _, name := range names {
				o.put(name, 500)
			}
			check := func(removed int) {
				t.Helper()
				for i := range 3 {
					for n, name := range names {
						want := content(1, 500)
						if n < removed {
							want = content(7, 500+n%2)
						}
						wantFile(t, caches(i), name, want)
					}
				}
			}
			check(0)
			for n, name := range names { // with the same versions, and some with the same sizes
				o.change(func() { o.files[name] = content(7, 500+n%2) })
			}
			must(t, caches(0).RemovePrefix(t.Context(), "img/"))
			check(2)
			must(t, caches(1).Remove(t.Context(), "imgs", "a\x00b"))
			check(4)
			must(t, caches(2).Clear(t.Context()))
			check(5)
			if err := caches(0).RemovePrefix(t.Context(), ""); !errors.Is(err, fs.ErrInvalid) {
				t.Errorf(`RemovePrefix("") = %v, want ErrInvalid`, err)
			}
		})
	}
}

// firstInfo is Info as it was at v0.2.0.
type firstInfo struct {
	Size        int64
	Version     string
	ModTime     time.Time
	ContentType string
}

// A firstRelease has the caches, keys and removals of a Cache of v0.2.0, for files of one chunk.
type firstRelease struct {
	infos  *peercache.Cache[firstInfo]
	chunks *peercache.Cache[peercache.ByteView]
}

func newFirstRelease(t *testing.T, node *peercache.Node, o *origin) firstRelease {
	stat := func(ctx context.Context, name string) (firstInfo, error) {
		info, err := o.Stat(ctx, name)
		return firstInfo{Size: info.Size, Version: info.Version}, err
	}
	read := func(_ context.Context, key string) (chunk peercache.ByteView, _ error) {
		fields := strings.Split(key, ":")
		if strings.Contains(key, "\x00") || len(fields) < 5 {
			t.Errorf("the first release was asked to load %q", key)
			return chunk, errors.ErrUnsupported
		}
		o.change(func() { chunk = peercache.View(o.files[fields[1]]) })
		return chunk, nil
	}
	return firstRelease{
		peercache.New("files.info", peercache.TTL(time.Hour, stat), &peercache.Options{Node: node}),
		peercache.New("files", peercache.TTL(time.Hour, read), &peercache.Options{Node: node}),
	}
}

func (r firstRelease) read(t *testing.T, name string) (size int64, data string) {
	t.Helper()
	info, err := r.infos.Get(t.Context(), name)
	must(t, err)
	chunk, err := r.chunks.Get(t.Context(), fmt.Sprintf("%d:%s:0:%d:%s", len(name), name, info.Size, info.Version))
	must(t, err)
	return info.Size, chunk.String()
}

func (r firstRelease) remove(ctx context.Context, name string) error {
	return errors.Join(r.infos.Remove(ctx, name), r.chunks.RemovePrefix(ctx, fmt.Sprintf("%d:%s:", len(name), name)))
}

func TestFirstReleaseSharesRemovalsAndNoChunks(t *testing.T) {
	testtier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		cluster, o := cachetest.NewCluster(t, 4), newOrigin()
		var old []firstRelease
		var young []*blob.Cache
		for i := range 2 {
			old = append(old, newFirstRelease(t, cluster.Node(i), o))
			young = append(young, blob.New("files", o, &blob.Options{Node: cluster.Node(2 + i), ChunkSize: 40}))
		}
		check := func(name string, want []byte) {
			t.Helper()
			for i := range 2 {
				wantFile(t, young[i], name, want)
				if size, got := old[i].read(t, name); got != string(want) || size != int64(len(want)) {
					t.Errorf("%s: the first release read %d of %d bytes, want %d, and the right ones", name, len(got), size, len(want))
				}
			}
		}
		for i := range 8 {
			name := fmt.Sprint("dir/", i)
			check(name, o.put(name, 100))
			for n, remove := range []func() error{
				func() error { return old[0].remove(t.Context(), name) },
				func() error { return young[0].Remove(t.Context(), name) },
				func() error { return young[0].Clear(t.Context()) },
			} {
				want := content(50+n, 100)
				o.change(func() { o.files[name] = want }) // with the same version
				must(t, remove())
				check(name, want)
				want = o.put(name, 101)
				must(t, remove())
				check(name, want)
				want = o.put(name, 100)
				must(t, young[1].RemovePrefix(t.Context(), "dir/"))
				check(name, want)
			}
		}
	})
}

func TestPartitionTTLLimitsRemovedFileInPartition(t *testing.T) {
	for _, local := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			const partitionTTL = 10 * time.Second
			o := newOrigin()
			cluster, cache := newCluster(t, blob.Options{TTL: time.Hour, StaleFor: time.Hour, PartitionTTL: partitionTTL, Local: local}, o)
			old := o.put("a", 100)
			cluster.Partition([]int{0})
			time.Sleep(20 * time.Second)
			wantFile(t, cache(1), "a", old)

			changed := o.put("a", 200)
			_ = cache(0).Remove(t.Context(), "a") // fails, because the process is alone
			time.Sleep(partitionTTL)
			wantFile(t, cache(1), "a", changed)
		})
	}
}
