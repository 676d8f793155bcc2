package main

import (
	"context"
	"net/http"
	"strconv"
	"strings"

	"github.com/golang/groupcache"

	"github.com/peercache/peercache/bench/internal/user"
)

// idle is the number of idle connections to keep for each peer. With the default of two,
// connections would be closed and opened all the time.
const idle = 256

// sourceKey is the key of a *source in the context of a Get.
type sourceKey struct{}

// openGroupcache opens a group with an HTTPPool. groupcache cannot remove a key, so each key has
// the version of its row. A service would have to get that from somewhere: here it is free.
func openGroupcache(ctx context.Context, j job, db *origin) (*cache, error) {
	l, err := listen(ctx)
	if err != nil {
		return nil, err
	}
	// A Get that only waits for another Get of its key is not noted, and counts as local.
	note := func(ctx context.Context, from source) {
		if noted, ok := ctx.Value(sourceKey{}).(*source); ok {
			*noted = from
		}
	}
	self := "http://" + l.Addr().String()
	pool := groupcache.NewHTTPPoolOpts(self, nil)
	transport := &http.Transport{MaxIdleConnsPerHost: idle, DisableCompression: true}
	pool.Transport = func(ctx context.Context) http.RoundTripper {
		note(ctx, fromAnotherProcess)
		return transport
	}
	group := groupcache.NewGroup("users", j.MaxBytes, groupcache.GetterFunc(func(ctx context.Context, versioned string, dest groupcache.Sink) error {
		note(ctx, fromOrigin)
		key, _, _ := strings.Cut(versioned, "@")
		u, err := db.load(key)
		if err != nil {
			return err
		}
		return dest.SetString(encode(u))
	}))
	serveHTTP(l, pool)
	return &cache{
		get: func(ctx context.Context, key string) (*user.User, source, error) {
			from := fromMemory
			row, err := rowOf(key)
			if err != nil {
				return nil, from, err
			}
			versioned := key + "@" + strconv.FormatUint(uint64(db.latest(row)), 10)
			var view groupcache.ByteView
			if err := group.Get(context.WithValue(ctx, sourceKey{}, &from), versioned, groupcache.ByteViewSink(&view)); err != nil {
				return nil, from, err
			}
			u, err := decode(view.String())
			return u, from, err
		},
		remove:  func(context.Context, string) error { return nil },
		address: self,
		meet:    func(addresses []string) { pool.Set(addresses...) },
	}, nil
}
