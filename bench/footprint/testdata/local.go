package main

import (
	"context"
	"time"

	"github.com/peercache/peercache"
)

func start([]string) (get func(context.Context, string) (string, error), address string) {
	load := func(_ context.Context, key string) (string, error) { return key, nil }
	return peercache.New("keys", peercache.TTL(time.Hour, load), nil).Get, "none"
}

func members() int { return 1 }
