package peercache_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// A listed error keeps its identity and its fields, whichever process ran the loader.
func ExampleOptions_errors() {
	a, b, stop := examplePair()
	defer stop()
	errMaintenance := errors.New("down for maintenance")
	load := peercache.TTL(time.Minute, func(_ context.Context, tenant string) (string, error) {
		if tenant == "busy" {
			return "", &RateLimitError{RetryAfter: time.Second}
		}
		return "", errMaintenance
	})
	var caches []*peercache.Cache[string]
	for _, node := range []*peercache.Node{a, b} {
		plans := peercache.New("plans", load, &peercache.Options{
			Node:   node,
			Errors: []error{errMaintenance, peercache.ErrorType[*RateLimitError]()},
		})
		caches = append(caches, plans)
	}

	for _, plans := range caches {
		_, err := plans.Get(context.Background(), "busy")
		if limit, ok := errors.AsType[*RateLimitError](err); ok {
			fmt.Println("retry after", limit.RetryAfter)
		}
		_, err = plans.Get(context.Background(), "moving")
		fmt.Println(errors.Is(err, errMaintenance))
	}
	// Output:
	// retry after 1s
	// true
	// retry after 1s
	// true
}
