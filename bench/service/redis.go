package main

import (
	"context"

	"github.com/redis/rueidis"

	"github.com/peercache/peercache/bench/internal/user"
)

// openRedis returns a store that uses Redis in the usual way (cache-aside): GET, after a miss a load
// and SET, and after a change DEL. If local is not 0, rueidis keeps replies in that part of MaxBytes,
// and Redis tells it which of them have changed (client-side caching).
func openRedis(local float64) func(context.Context, job, *origin) (*cache, error) {
	return func(_ context.Context, j job, db *origin) (*cache, error) {
		client, err := dialRedis(j, int(local*float64(j.MaxBytes)))
		if err != nil {
			return nil, err
		}
		get := func(ctx context.Context, key string) rueidis.RedisResult {
			if local > 0 {
				return client.DoCache(ctx, client.B().Get().Key(key).Cache(), lifetime)
			}
			return client.Do(ctx, client.B().Get().Key(key).Build())
		}
		return &cache{
			get: func(ctx context.Context, key string) (*user.User, source, error) {
				reply, from := get(ctx, key), fromAnotherProcess
				encoded, err := reply.ToString()
				if rueidis.IsRedisNil(err) {
					u, err := db.load(key)
					if err == nil {
						err = client.Do(ctx, client.B().Set().Key(key).Value(encode(u)).Ex(lifetime).Build()).Error()
					}
					return u, from, err
				}
				if err != nil {
					return nil, from, err
				}
				if reply.IsCacheHit() {
					from = fromMemory
				}
				u, err := decode(encoded)
				return u, from, err
			},
			remove: func(ctx context.Context, key string) error {
				return client.Do(ctx, client.B().Del().Key(key).Build()).Error()
			},
		}, nil
	}
}

// dialRedis returns a client whose own cache has so many bytes. It has one connection, because
// each connection has a cache of its own.
func dialRedis(j job, cacheBytes int) (rueidis.Client, error) {
	return rueidis.NewClient(rueidis.ClientOption{
		InitAddress:       []string{j.Redis},
		ForceSingleClient: true,
		PipelineMultiplex: -1,
		DisableCache:      cacheBytes == 0,
		CacheSizeEachConn: cacheBytes,
	})
}
