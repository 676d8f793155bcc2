package peercache_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// This file has only one Example, so that the documentation shows the whole file.

// If no reader may see the old value, as after revoking a permission, repeat a Remove that some peers have not acknowledged.
func ExampleCache_Remove_retry() {
	var node *peercache.Node // in a cluster, the node of this process
	role := "admin"
	roles := peercache.New("roles", peercache.TTL(time.Hour, func(context.Context, string) (string, error) {
		return role, nil
	}), &peercache.Options{Node: node})

	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	fmt.Println(roles.Get(ctx, "gopher"))
	role = "guest"
	fmt.Println(removeUntilAcknowledged(ctx, roles, "gopher"))
	fmt.Println(roles.Get(ctx, "gopher"))
	// Output:
	// admin <nil>
	// <nil>
	// guest <nil>
}

func removeUntilAcknowledged(ctx context.Context, cache *peercache.Cache[string], key string) error {
	for {
		err := cache.Remove(ctx, key)
		if !errors.Is(err, peercache.ErrPartial) {
			return err
		}
		select {
		case <-time.After(time.Second): // in a process that is cut off, Remove fails at once
		case <-ctx.Done():
			return err
		}
	}
}
