package store

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

func TestCallTableMatchesMap(t *testing.T) {
	var table callTable
	model := make(map[string]*Call)
	random := rand.New(rand.NewPCG(1, 2))
	for step := range 10_000 {
		n := random.Uint64N(200)
		key, hash := fmt.Sprint(n), n/4*shardCount // four keys have the same hash
		c := table.find(hash, key)
		if c != model[key] || table.len != len(model) {
			t.Fatalf("step %d: key %s has call %p of %d, want %p of %d", step, key, c, table.len, model[key], len(model))
		}
		switch {
		case step%1000 == 999:
			for c := range table.all {
				table.remove(c)
			}
			clear(model)
		case c == nil:
			model[key] = &Call{key: key, hash: hash}
			table.add(model[key])
		case step%2 == 0:
			table.remove(&Call{key: key, hash: hash}) // an earlier one of the key, which is gone
		default:
			table.remove(c)
			delete(model, key)
		}
	}
}
