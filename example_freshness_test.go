package peercache_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/peercache/peercache"
)

func ExampleChanged() {
	var node *peercache.Node // in a cluster, the node of this process
	primary, replica := map[string]string{"1": "Ada"}, map[string]string{"1": "Ada"}
	users := peercache.New("users", peercache.TTL(time.Hour, func(ctx context.Context, id string) (string, error) {
		if peercache.Changed(ctx) {
			return primary[id], nil
		}
		return replica[id], nil
	}), &peercache.Options{Node: node, OriginLag: 5 * time.Second})

	ctx := context.Background()
	primary["1"] = "Ada Lovelace" // the replica does not have it yet
	if err := users.Remove(ctx, "1"); err != nil {
		log.Println(err)
	}
	fmt.Println(users.Get(ctx, "1"))
	// Output: Ada Lovelace <nil>
}

func ExampleCache_Verify() {
	prices := map[string]int{"tea": 300, "cake": 450}
	cache := peercache.New("prices", peercache.TTL(time.Hour, func(_ context.Context, item string) (int, error) {
		return prices[item], nil
	}), nil)

	ctx := context.Background()
	if _, err := cache.GetMany(ctx, []string{"tea", "cake"}); err != nil {
		log.Fatal(err)
	}
	prices["tea"] = 320 // and no Remove
	fmt.Println(cache.Verify(ctx))
	// Output: [tea] <nil>
}

// This example caches each token until ten seconds before it expires. A token with less time left is not cached.
func ExampleTTLUntil() {
	type token struct {
		Text   string
		Expiry time.Time
	}
	issue := func(audience string) token {
		fmt.Println("issuing a token for", audience)
		lifetime := map[string]time.Duration{"billing": 5 * time.Minute, "search": 0}[audience]
		return token{"secret", time.Now().Add(lifetime)}
	}
	tokens := peercache.New("tokens", func(_ context.Context, audience string) (token, time.Duration, error) {
		t := issue(audience)
		return t, peercache.TTLUntil(t.Expiry.Add(-10 * time.Second)), nil // leave callers time to use the token
	}, nil)

	for _, audience := range []string{"billing", "billing", "search", "search"} {
		if _, err := tokens.Get(context.Background(), audience); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// issuing a token for billing
	// issuing a token for search
	// issuing a token for search
}
