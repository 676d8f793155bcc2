package main

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/peercache/peercache/bench/internal/user"
)

// A store is a way to cache the rows of a service. It is used as a careful team would use it.
type store struct {
	name string

	// redisBytes returns the memory for the data in the store's Redis server. It is nil if the store needs none.
	redisBytes func(job) int64

	// open opens the cache of one process, which lives until the process ends.
	open func(ctx context.Context, j job, db *origin) (*cache, error)
}

const ours = "peercache"

var stores = []store{
	{name: ours, open: openPeercache},                                // peercache.go
	{name: "redis", redisBytes: allMemory, open: openRedis},          // redis.go
	{name: "redis-csc", redisBytes: serverShare, open: openRedisCSC}, // rediscsc.go
	{name: "otter", redisBytes: allMemory, open: openOtter},          // otter.go; its Redis holds nothing
	{name: "groupcache", open: openGroupcache},                       // groupcache.go
}

// allMemory returns the limits of the caches of all processes together.
func allMemory(j job) int64 { return int64(j.Processes) * j.MaxBytes }

// harness answers every request at once. Its CPU time and memory are those of the benchmark itself, and are
// subtracted from those of the stores.
var harness = store{name: "harness", open: func(_ context.Context, _ job, db *origin) (*cache, error) {
	return &cache{
		get: func(_ context.Context, key string) (*user.User, source, error) {
			row, err := rowOf(key)
			return &user.User{ID: idOf(row, db.latest(row))}, fromMemory, err
		},
		remove: func(context.Context, string) error { return nil },
	}, nil
}}

func (s store) String() string { return s.name }

// A cache is a store in one process. Its functions are safe for concurrent use.
type cache struct {
	get    func(ctx context.Context, key string) (*user.User, source, error)
	remove func(ctx context.Context, key string) error

	// If the processes talk to each other, each has an address, and meet returns when it knows all of them.
	address string
	meet    func(addresses []string)
}

// A source is where a process first turned for a value.
type source uint8

const (
	fromMemory         source = iota
	fromAnotherProcess        // a peer or Redis, whether it had the value or not
	fromOrigin
)

// lifetime is the TTL of entries, longer than any scene.
const lifetime = time.Hour

// listen opens a port on loopback.
func listen(ctx context.Context) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, "tcp4", "127.0.0.1:0")
}

// serveHTTP serves until the process ends.
func serveHTTP(l net.Listener, h http.Handler) {
	s := &http.Server{Handler: h, ReadHeaderTimeout: starting}
	go func() { _ = s.Serve(l) }() // peers report the failures
}
