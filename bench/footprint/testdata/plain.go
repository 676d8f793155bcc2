package main

import "context"

func start([]string) (get func(context.Context, string) (string, error), address string) {
	return func(_ context.Context, key string) (string, error) { return key, nil }, "none"
}

func members() int { return 1 }
