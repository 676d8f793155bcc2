package main

import (
	"context"

	"github.com/redis/rueidis"

	"github.com/peercache/peercache/bench/internal/user"
)

// openRedis opens a store that uses Redis in the usual way (cache-aside): GET, after a miss a load
// and SET, and after a change DEL.
func openRedis(_ context.Context, j job, db *origin) (*cache, error) {
	client, err := dialRedis(j, rueidis.ClientOption{DisableCache: true})
	if err != nil {
		return nil, err
	}
	return &cache{
		get: func(ctx context.Context, key string) (*user.User, source, error) {
			encoded, err := client.Do(ctx, client.B().Get().Key(key).Build()).ToString()
			if rueidis.IsRedisNil(err) {
				u, err := db.load(key)
				if err == nil {
					err = client.Do(ctx, client.B().Set().Key(key).Value(encode(u)).Ex(lifetime).Build()).Error()
				}
				return u, fromAnotherProcess, err
			}
			if err != nil {
				return nil, fromAnotherProcess, err
			}
			u, err := decode(encoded)
			return u, fromAnotherProcess, err
		},
		remove: func(ctx context.Context, key string) error {
			return client.Do(ctx, client.B().Del().Key(key).Build()).Error()
		},
	}, nil
}

// dialRedis returns a client with one connection. More would send fewer commands in each write, and
// each would have a client-side cache of its own.
func dialRedis(j job, options rueidis.ClientOption) (rueidis.Client, error) {
	options.InitAddress, options.ForceSingleClient, options.PipelineMultiplex = []string{j.Redis}, true, -1
	return rueidis.NewClient(options)
}
