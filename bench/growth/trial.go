package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache"
)

// This file builds the caches of a setup, and has their origin and keys.

// lifetime is the TTL of entries, longer than any measurement.
const lifetime = time.Hour

// The first byte of a key is its kind, which tells the loader how to answer.
const (
	filled     = 'f' // a value; only the fill adds these keys
	good       = 'g' // a value
	missing    = 'm' // not found
	shortError = 's'
	longError  = 'l' // an error that lists all keys of the batch
	keyErrors  = 'k' // a KeyErrors that repeats the long error for each key
)

var (
	errOrigin    = errors.New("the origin has failed")
	errNotCached = errors.New("the cache lacks an entry that it has loaded")
)

// A trial has the caches of a job. They live until the process ends.
type trial[V any] struct {
	job
	ctx   context.Context
	value func() V

	nodes      []*peercache.Node     // one nil in the setup alone
	urls       []string              // of the nodes
	caches     []*peercache.Cache[V] // one for each node
	loaderless []*peercache.Cache[V] // the same, for GetOrLoad
	cached     []string              // the keys for the hits of the current cell
	page       http.Handler          // the status page of the first node
	liveBytes  uint64                // the heap after the latest forced collection

	serial atomic.Int64 // the number of the latest new key
	loads  atomic.Int64 // of keys of the kind filled
}

func (t *trial[V]) open(maxBytes int64) error {
	if t.Setup == alone {
		t.addCaches(nil, maxBytes)
		return nil
	}
	var peers []peercache.Peer
	for range 2 {
		l, err := new(net.ListenConfig).Listen(t.ctx, "tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		url := "http://" + l.Addr().String()
		node, err := peercache.NewNode(url, &peercache.NodeOptions{Insecure: true, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return err
		}
		mux := http.NewServeMux()
		mux.Handle(node.Handler())
		go func() { _ = http.Serve(l, mux) }() // until the process ends
		t.addCaches(node, maxBytes)
		t.urls = append(t.urls, node.Self().URL)
		peers = append(peers, peercache.Peer{URL: url})
	}
	for _, node := range t.nodes {
		if err := node.SetPeers(peers...); err != nil {
			return err
		}
	}
	for _, node := range t.nodes {
		<-node.Ready()
	}
	// The first request opens a connection, which no cell should pay for.
	return t.caches[0].Remove(t.ctx, t.newKeys(good)[0])
}

func (t *trial[V]) addCaches(node *peercache.Node, maxBytes int64) {
	opts := &peercache.Options{Node: node, MaxBytes: maxBytes}
	if t.Setup == withReplica {
		opts.Replicas = 1
	}
	t.nodes = append(t.nodes, node)
	t.caches = append(t.caches, peercache.NewBatch("bench", t.load, opts))
	t.loaderless = append(t.loaderless, peercache.New[V]("loaderless", nil, opts))
}

func (t *trial[V]) load(_ context.Context, keys []string) (map[string]V, time.Duration, error) {
	switch keys[0][0] {
	case missing:
		return nil, 0, nil
	case shortError:
		return nil, 0, errOrigin
	case longError:
		return nil, 0, fmt.Errorf("rows %v: %w", keys, errOrigin)
	case keyErrors:
		err := fmt.Errorf("rows %v: %w", keys, errOrigin)
		errs := make(peercache.KeyErrors[string], len(keys))
		for _, key := range keys {
			errs[key] = err
		}
		return nil, 0, errs
	case filled:
		t.loads.Add(int64(len(keys)))
	}
	values := make(map[string]V, len(keys))
	for _, key := range keys {
		values[key] = t.value()
	}
	return values, lifetime, nil
}

// newKeys returns unused keys for one call: Size keys in the dimension keys, and otherwise one key of the last node.
func (t *trial[V]) newKeys(kind byte) []string {
	if t.Dimension == byKeys {
		keys := make([]string, t.Size)
		for i := range keys {
			keys[i] = keyOf(kind, t.serial.Add(1))
		}
		return keys
	}
	return []string{t.nextOfLastNode(kind, &t.serial)}
}

// nextOfLastNode advances serial to a key that the last node owns.
func (t *trial[V]) nextOfLastNode(kind byte, serial *atomic.Int64) string {
	for {
		if key := keyOf(kind, serial.Add(1)); t.owns(len(t.nodes)-1, key) {
			return key
		}
	}
}

func (t *trial[V]) owns(node int, key string) bool {
	return t.Setup == alone || t.caches[node].Owner(key) == t.urls[node]
}

// keyOf returns a key of 20 bytes.
func keyOf(kind byte, n int64) string {
	key := [20]byte{kind}
	return string(strconv.AppendInt(key[:1], 1e18+n, 10))
}
