package peercache_test

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// The key's owner keeps each user for an hour, but other processes keep their copies for only five seconds.
func ExampleOptions_copyTTL() {
	var node *peercache.Node // in a cluster, the node of this process
	users := peercache.New("users", peercache.TTL(time.Hour, db.User), &peercache.Options{
		Node:    node,
		CopyTTL: 5 * time.Second, // then fetch the value again
	})
	fmt.Println(users.Get(context.Background(), "gopher"))
	// Output: {the gopher} <nil>
}

// A BatchLoader that returns pointers copies each row, so that one cached row does not keep all the others in memory.
func ExampleBatchLoader_copyRows() {
	load := func(context.Context, []string) (map[string]*User, time.Duration, error) {
		rows := []User{{Name: "ada"}, {Name: "gopher"}} // the result of a query
		found := make(map[string]*User)
		for _, row := range rows {
			found[row.Name] = &row // a copy, unlike &rows[i]
		}
		return found, time.Minute, nil
	}
	users := peercache.NewBatch("users", load, nil)
	found, err := users.GetMany(context.Background(), []string{"ada", "gopher"})
	fmt.Println(found["ada"].Name, found["gopher"].Name, err)
	// Output: ada gopher <nil>
}
