package main

import (
	"context"
	"strconv"
	"strings"

	"github.com/maypok86/otter/v2"
	"github.com/redis/rueidis"

	"github.com/peercache/peercache/bench/internal/user"
)

// otterOverhead is about what a struct and its entry take beside the length of its encoding.
const otterOverhead = 200

// openOtter opens a cache of this process alone. After a change, the process publishes the key
// through Redis, and the others drop it.
func openOtter(ctx context.Context, j job, db *origin) (*cache, error) {
	users, err := otter.New(&otter.Options[string, *user.User]{
		MaximumWeight:    uint64(j.MaxBytes),
		Weigher:          func(_ string, u *user.User) uint32 { return uint32(len(u.Bio)) + user.Fixed + otterOverhead },
		ExpiryCalculator: otter.ExpiryWriting[string, *user.User](lifetime),
	})
	if err != nil {
		return nil, err
	}
	client, err := dialRedis(j, rueidis.ClientOption{DisableCache: true})
	if err != nil {
		return nil, err
	}
	const channel = "removed"
	self := strconv.Itoa(len(j.Earlier))
	subscriber, _ := client.Dedicate() // until the process ends
	subscriber.SetPubSubHooks(rueidis.PubSubHooks{OnMessage: func(m rueidis.PubSubMessage) {
		if sender, key, _ := strings.Cut(m.Message, " "); sender != self {
			users.Invalidate(key)
		}
	}})
	if err := subscriber.Do(ctx, subscriber.B().Subscribe().Channel(channel).Build()).Error(); err != nil {
		return nil, err
	}
	loader := otter.LoaderFunc[string, *user.User](func(_ context.Context, key string) (*user.User, error) { return db.load(key) })
	return &cache{
		get: func(ctx context.Context, key string) (*user.User, source, error) {
			if u, ok := users.GetIfPresent(key); ok {
				return u, fromMemory, nil
			}
			u, err := users.Get(ctx, key, loader)
			return u, fromOrigin, err
		},
		remove: func(ctx context.Context, key string) error {
			users.Invalidate(key)
			return client.Do(ctx, client.B().Publish().Channel(channel).Message(self+" "+key).Build()).Error()
		},
	}, nil
}
