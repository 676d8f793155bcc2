package peercache_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/peercache/peercache"
)

// Only the key travels to the node that runs the loader. So it holds all parameters.
func ExampleNewKeyed() {
	var node *peercache.Node // in a cluster, the node of this process
	type pageKey struct {
		Tenant string
		Path   string
	}
	render := func(_ context.Context, k pageKey) (string, error) {
		return k.Path + " of " + k.Tenant, nil
	}
	pages := peercache.NewKeyed("pages", peercache.KeyedTTL(time.Minute, render), &peercache.Options{Node: node})

	ctx, key := context.Background(), pageKey{"acme", "docs/start"}
	fmt.Println(pages.Get(ctx, key))
	fmt.Println(pages.Key(key))
	if err := pages.RemovePrefix(ctx, pages.Prefix(key, 1)); err != nil { // all pages of the tenant
		log.Println(err)
	}
	// Output:
	// docs/start of acme <nil>
	// acme/docs%2Fstart
}

// Keys appear in errors and logs, so this cache's key is the hash of a token. The function that is
// passed to GetOrLoad can still use the token itself.
func ExampleNewKeyed_secretKey() {
	var node *peercache.Node // in a cluster, the node of this process
	ctx, token := context.Background(), "s3cret"
	userByToken := func(context.Context, string) (string, error) { return "gopher", nil }

	sessions := peercache.NewKeyed[[32]byte, string]("sessions", nil, &peercache.Options{Node: node})
	key := sha256.Sum256([]byte(token))
	user, err := sessions.GetOrLoad(ctx, key, func(ctx context.Context) (string, time.Duration, error) {
		user, err := userByToken(ctx, token)
		if err != nil {
			return "", 0, err
		}
		return user, time.Minute, nil
	})
	fmt.Println(user, err)
	// Output: gopher <nil>
}

// A program that does not have the cache names its keys by their texts.
func ExampleKeyText() {
	type pageKey struct {
		Tenant string
		Path   string
	}
	fmt.Println(peercache.KeyText(pageKey{"acme", "docs/start"}))
	fmt.Println(peercache.KeyPrefix(pageKey{Tenant: "acme"}, 1))
	// Output:
	// acme/docs%2Fstart
	// acme/
}

// A RateLimitError is an error with data.
type RateLimitError struct{ RetryAfter time.Duration }

func (*RateLimitError) Error() string { return "too many requests" }

// An error that is an answer wraps ErrNotFound. It is remembered, and counts as no failure.
func ExampleErrorType() {
	errSuspended := fmt.Errorf("tenant suspended: %w", peercache.ErrNotFound)
	plans := peercache.New("plans", peercache.TTL(time.Minute, func(_ context.Context, tenant string) (string, error) {
		if tenant == "late" {
			return "", errSuspended
		}
		return "", &RateLimitError{RetryAfter: time.Second}
	}), &peercache.Options{
		Errors:      []error{errSuspended, peercache.ErrorType[*RateLimitError]()},
		NotFoundTTL: time.Minute,
	})

	for _, tenant := range []string{"late", "busy"} {
		_, err := plans.Get(context.Background(), tenant)
		if errors.Is(err, errSuspended) { // before ErrNotFound, which it wraps
			fmt.Println(403)
		} else if limit, ok := errors.AsType[*RateLimitError](err); ok {
			fmt.Println(429, limit.RetryAfter)
		}
	}
	fmt.Println("failed loads:", plans.Stats().LoadErrors)
	// Output:
	// 403
	// 429 1s
	// failed loads: 1
}

func ExampleKeyErrors() {
	errLocked := errors.New("locked")
	prices := peercache.NewKeyedBatch("prices", func(_ context.Context, ids []int) (map[int]int, time.Duration, error) {
		cents, errs := make(map[int]int), make(peercache.KeyErrors[int])
		for _, id := range ids {
			switch id {
			case 1:
				cents[id] = 1999
			case 2:
				errs[id] = errLocked
			} // all others are not found
		}
		return cents, time.Minute, errs
	}, &peercache.Options{MaxBatch: 100, Errors: []error{errLocked}})

	fmt.Println(prices.GetMany(context.Background(), []int{1, 2, 3}))
	// Output: map[1:1999] peercache: key "2": locked
}
