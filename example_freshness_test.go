package peercache_test

import (
	"context"
	"errors"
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
		log.Fatal(err)
	}
	fmt.Println(users.Get(ctx, "1"))
	// Output: Ada Lovelace <nil>
}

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

// A cache that is made of another one's values is removed after it.
func ExampleCache_Remove_dependent() {
	var node *peercache.Node // in a cluster, the node of this process
	names := map[string]string{"1": "Ada"}
	users := peercache.New("users", peercache.TTL(time.Hour, func(_ context.Context, id string) (string, error) {
		return names[id], nil
	}), &peercache.Options{Node: node})
	pages := newPages(users, &peercache.Options{Node: node})

	ctx := context.Background()
	fmt.Println(pages.Get(ctx, "1"))
	names["1"] = "Grace"
	if err := removeUser(ctx, users, pages, "1"); err != nil {
		log.Fatal(err)
	}
	fmt.Println(pages.Get(ctx, "1"))
	// Output:
	// <h1>Ada</h1> <nil>
	// <h1>Grace</h1> <nil>
}

func newPages(users *peercache.Cache[string], opts *peercache.Options) *peercache.Cache[string] {
	return peercache.New("pages", peercache.TTL(time.Hour, func(ctx context.Context, id string) (string, error) {
		name, err := users.Get(ctx, id)
		return "<h1>" + name + "</h1>", err
	}), opts)
}

func removeUser(ctx context.Context, users, pages *peercache.Cache[string], id string) error {
	source := users.Remove(ctx, id)  // first the source, and wait for it
	derived := pages.Remove(ctx, id) // then what is made of it, also after an error
	return errors.Join(source, derived)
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

// A token is cached until shortly before it expires. One that has expired by then is not cached at all.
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
		return t, peercache.TTLUntil(t.Expiry.Add(-10 * time.Second)), nil // callers need a moment to use it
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
