package blob_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/blob"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/testtier"
)

// entryOfV030 is the type of the values at v0.3.0.
type entryOfV030 struct {
	Version *versionOfV030
	Data    string
}

type versionOfV030 struct {
	Info struct {
		Size        int64
		Version     string
		ModTime     time.Time
		ContentType string

		ContentEncoding, ContentDisposition, ContentLanguage, CacheControl string

		Guessed bool
	}
	Nonce string
}

// A cacheOfV030 has the keys, values and removals of a Cache of v0.3.0 with chunks of 100 bytes.
type cacheOfV030 struct {
	*peercache.Cache[entryOfV030]
}

func newCacheOfV030(node *peercache.Node, src blob.Source) cacheOfV030 {
	load := func(ctx context.Context, key string) (entryOfV030, error) {
		name, chunk, isChunk := strings.Cut(key, "\x00")
		if !isChunk {
			info, err := src.Stat(ctx, name)
			v := new(versionOfV030)
			v.Info.Size, v.Info.Version = info.Size, info.Version
			return entryOfV030{Version: v}, err
		}
		fields := strings.Split(chunk, ":") // the versions of this test have no colon
		index, err := strconv.ParseInt(fields[1], 36, 64)
		if err != nil {
			return entryOfV030{}, err
		}
		r, err := src.ReadRange(ctx, name, fields[0], index*100, 100)
		if err != nil {
			return entryOfV030{}, err
		}
		defer r.Close()
		data, err := io.ReadAll(r)
		return entryOfV030{Data: string(data)}, err
	}
	return cacheOfV030{peercache.New("files", peercache.TTL(time.Hour, load), &peercache.Options{Node: node})}
}

func (c cacheOfV030) read(t *testing.T, name string) (data string) {
	t.Helper()
	e, err := c.Get(t.Context(), name)
	must(t, err)
	base36 := func(n int64) string { return strconv.FormatInt(n, 36) }
	for info, i := e.Version.Info, int64(0); i < info.Size/100; i++ {
		key := fmt.Sprintf("%s\x00%s:%s:%s:%s::%sc", name, info.Version, base36(i), base36(100), base36(info.Size), base36(int64(len(name))))
		chunk, err := c.Get(t.Context(), key)
		must(t, err)
		data += chunk.Data
	}
	return data
}

func (c cacheOfV030) remove(ctx context.Context, name string) error {
	return errors.Join(c.Remove(ctx, name), c.RemovePrefix(ctx, name+"\x00"))
}

// clusterWithClient returns a cluster of n nodes, and a client of it.
func clusterWithClient(t *testing.T, n int) (*cachetest.Cluster, *peercache.Client) {
	secret := []byte("a secret only for this test")
	cluster := cachetest.NewClusterWith(t, n, func(_ int, opts *peercache.NodeOptions) { opts.Secret = secret })
	return cluster, cluster.Dial(&peercache.NodeOptions{Secret: secret})
}

func TestReleaseV030SharesRemovalsAndNoValues(t *testing.T) {
	testtier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		const files, size, requestsPerFile = 6, 500, 6
		var edition, requests atomic.Int64 // all editions have the same size and time
		src := sourceAt(t, web(func(w http.ResponseWriter, r *http.Request) {
			requests.Add(1)
			w.Header().Set(csp, "sandbox")
			likeNginx(w, r, lastYear, content(int(edition.Load()), size))
		}))
		cluster, client := clusterWithClient(t, 4)
		old := []cacheOfV030{newCacheOfV030(cluster.Node(0), src), newCacheOfV030(cluster.Node(1), src)}
		var young []*blob.Cache
		for i := range 2 {
			young = append(young, blob.New("files", src, &blob.Options{Node: cluster.Node(2 + i), ChunkSize: 100}))
		}
		var names []string
		for i := range files {
			names = append(names, fmt.Sprint("dir/", i))
		}
		check := func(after string, wantRequests int64) {
			t.Helper()
			want := content(int(edition.Load()), size)
			for _, name := range names {
				for _, c := range old { // first, so that its versions without a policy are in memory
					if c.read(t, name) != string(want) {
						t.Errorf("after %s, v0.3.0 reads wrong bytes of %s", after, name)
					}
				}
				for _, c := range young {
					wantFile(t, c, name, want)
					if got := ask(t, c, "HEAD /"+name).Header().Get(csp); got != "sandbox" {
						t.Errorf("after %s, %s has the policy %q, want the origin's", after, name, got)
					}
				}
			}
			if got := requests.Swap(0); got > wantRequests {
				t.Errorf("after %s, the origin got %d requests, want %d at most", after, got, wantRequests)
			}
		}
		const onceEach = 2 * files * requestsPerFile
		check("the start", onceEach)
		check("a first read", 0)
		for after, remove := range map[string]func(ctx context.Context, name string) error{
			"its Remove":              old[0].remove,
			"its RemovePrefix":        old[1].RemovePrefix,
			"its Clear":               func(ctx context.Context, _ string) error { return old[0].Clear(ctx) },
			"our Remove":              func(ctx context.Context, name string) error { return young[0].Remove(ctx, name) },
			"our RemovePrefix":        young[1].RemovePrefix,
			"our Clear":               func(ctx context.Context, _ string) error { return young[0].Clear(ctx) },
			"a client's RemovePrefix": func(ctx context.Context, name string) error { return client.RemovePrefix(ctx, "files", name) },
		} {
			edition.Add(1)
			for _, name := range names {
				must(t, remove(t.Context(), name))
			}
			check(after, onceEach)
		}

		for i := range old { // the upgrade
			must(t, cluster.Node(i).Leave(t.Context()))
		}
		old = nil
		check("the upgrade", onceEach/2)

		old, young = []cacheOfV030{newCacheOfV030(cluster.Node(cluster.Add()), src)}, young[:1] // and back
		cluster.Converge()
		must(t, cluster.Node(3).Leave(t.Context()))
		check("half a rollback", onceEach)
		must(t, cluster.Node(2).Leave(t.Context()))
		young = nil
		check("the rollback", onceEach/2)
	})
}
