package peercache_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"testing"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
)

// TestEntrySize shows how to measure the average size of an entry. Run it with -v.
//
// Small values have relatively more overhead. A struct with 1,000 bytes of data, mostly in strings, makes an entry
// of 1,260 bytes, and one with 300 bytes makes an entry of 560.
func TestEntrySize(t *testing.T) {
	var ids []string
	for i := range 1000 {
		ids = append(ids, strconv.Itoa(i))
	}

	node := cachetest.NewCluster(t, 1).Node(0)
	users := peercache.New("users", peercache.TTL(time.Hour, db.User), &peercache.Options{Node: node})
	for _, id := range ids {
		if _, err := users.Get(t.Context(), id); err != nil {
			t.Fatal(err)
		}
	}
	stats := users.Stats()
	t.Log(stats.Bytes/stats.Entries, "bytes per entry")
}

// A busy cluster sends removals in batches, except for calls with less than a second until their deadline.
func ExampleCache_Remove_shortDeadline() {
	users := peercache.New("users", peercache.TTL(time.Minute, db.User), nil)
	ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()

	err := users.Remove(context.WithoutCancel(ctx), "gopher") // Remove has its own time limit
	fmt.Println(err)
	// Output: <nil>
}

// With a canceled context, Remove still sends the removal, but does not wait for the other processes.
func ExampleCache_Remove_withoutWaiting() {
	node, _, stop := examplePair()
	defer stop()
	users := peercache.New("users", peercache.TTL(time.Minute, db.User), &peercache.Options{Node: node})
	ctx := context.Background()
	_, _ = users.Get(ctx, "gopher")

	canceled, cancel := context.WithCancel(ctx)
	cancel()
	var unconfirmed *peercache.PartialError // expected, because Remove does not wait
	if err := users.Remove(canceled, "gopher"); err != nil && !errors.As(err, &unconfirmed) {
		log.Println(err)
	}
	fmt.Println(users.Stats().Entries, "entries")
	// Output: 0 entries
}
