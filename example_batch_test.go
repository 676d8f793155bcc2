package peercache_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/peercache/peercache"
)

// A database fails a whole query for one malformed key, and that query may have the keys of other users. So this loader
// leaves malformed keys out. They count as "not found".
func ExampleBatchLoader_malformedKeys() {
	load := func(_ context.Context, ids []string) (map[string]string, time.Duration, error) {
		ids = slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
			_, err := strconv.ParseInt(id, 10, 32) // the column is an integer
			return err != nil
		})
		names := make(map[string]string)
		for _, id := range ids { // SELECT … WHERE id = ANY($1)
			names[id] = "user " + id
		}
		return names, time.Minute, nil
	}
	names := peercache.NewBatch("names", load, nil)
	fmt.Println(names.GetMany(context.Background(), []string{"42", "x", "99999999999"}))
	// Output: map[42:user 42] <nil>
}
