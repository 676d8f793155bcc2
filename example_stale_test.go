package peercache_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// "Not found" is never served stale, but a nil pointer is.
func ExampleOptions_staleMissingRow() {
	load := func(ctx context.Context, id string) (*User, error) {
		u, err := db.User(ctx, id)
		if errors.Is(err, errNoRow) { // such as sql.ErrNoRows
			return nil, nil
		}
		return &u, err
	}
	users := peercache.New("users", peercache.TTL(time.Minute, load), &peercache.Options{StaleFor: time.Hour})

	fmt.Println(users.Get(context.Background(), "nobody"))
	// Output: <nil> <nil>
}
