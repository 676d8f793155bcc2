package main

import (
	"context"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"

	"github.com/peercache/peercache/bench/internal/daemon"
	"github.com/peercache/peercache/bench/internal/user"
)

// This file uses Redis through the two most common Go clients, both with their
// defaults. go-redis uses a connection for each waiting caller, at most ten for
// each processor. rueidis sends the commands of all callers over a few
// connections.

func redisMissing() error { return daemon.Missing("redis-server") }

func serveRedis(ctx context.Context, _ job) (*server, error) { return serverOf(daemon.Redis(ctx)) }

func dialGoRedis(ctx context.Context, j job) (*client, error) {
	c := redis.NewClient(&redis.Options{Addr: j.Server})
	if err := c.Ping(ctx).Err(); err != nil {
		return nil, err
	}
	return &client{
		get: func(ctx context.Context, key string) (int, error) {
			value, err := c.Get(ctx, key).Result()
			return len(value), err
		},
		getMany: func(ctx context.Context, keys []string) (int, error) {
			list, err := c.MGet(ctx, keys...).Result()
			values := make(map[string]string, len(list))
			for i, v := range list {
				values[keys[i]], _ = v.(string) // nil for a missing key
			}
			return totalSize(values, func(v string) int { return len(v) }), err
		},
		put: func(ctx context.Context, key, value string) error { return c.Set(ctx, key, value, 0).Err() },
	}, nil
}

func dialRueidis(_ context.Context, j job) (*client, error) {
	c, err := newRueidis(j)
	if err != nil {
		return nil, err
	}
	return &client{
		get: func(ctx context.Context, key string) (int, error) {
			value, err := c.Do(ctx, c.B().Get().Key(key).Build()).ToString()
			return len(value), err
		},
		getMany: func(ctx context.Context, keys []string) (int, error) {
			values, err := rueidis.MGet(c, ctx, keys)
			return totalSize(values, func(m rueidis.RedisMessage) int {
				value, _ := m.ToString() // empty for a missing key
				return len(value)
			}), err
		},
		put: func(ctx context.Context, key, value string) error {
			return c.Do(ctx, c.B().Set().Key(key).Value(value).Build()).Error()
		},
	}, nil
}

// dialRueidisJSON stores structs as JSON, as most users of Redis do.
func dialRueidisJSON(_ context.Context, j job) (*client, error) {
	c, err := newRueidis(j)
	if err != nil {
		return nil, err
	}
	return &client{
		get: func(ctx context.Context, key string) (int, error) {
			u := new(user.User)
			err := c.Do(ctx, c.B().Get().Key(key).Build()).DecodeJSON(u)
			return sizeOf(u), err
		},
		put: func(ctx context.Context, key, value string) error {
			return c.Do(ctx, c.B().Set().Key(key).Value(rueidis.JSON(userOf(value))).Build()).Error()
		},
	}, nil
}

func newRueidis(j job) (rueidis.Client, error) {
	// Without DisableCache, rueidis requires a server that tracks the keys it
	// has sent, even if the client caches nothing.
	return rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{j.Server}, DisableCache: true})
}
