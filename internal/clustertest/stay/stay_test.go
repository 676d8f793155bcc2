// Package stay checks that values stay: a cache without a loader, with room, loses nothing in ordinary events. Package
// promises checks that no value is wrong, which an empty cache would pass.
//
// A seed draws a schedule of joins, leaves, short cuts, pauses and slow links, with gossip or with a registry. Some
// handoffs take seconds, and some minutes. All processes read and write meanwhile. There are two rules:
//
//   - While only graceful joins and leaves happen, no read misses.
//   - After the faults have ended, each acknowledged value that nobody has replaced or removed is there.
//
// limits_test.go has the exceptions. This runs one seed, with the log of its processes:
//
//	go test ./internal/clustertest/stay -v -seed 7 -seeds 1
//
// A seed fixes the schedule, but neither the order of goroutines nor the library's random choices.
package stay

import (
	"cmp"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache/internal/clustertest"
	"github.com/peercache/peercache/internal/testtier"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func TestValuesStay(t *testing.T) {
	testtier.Slow(t)
	seeds := testtier.FullOr(40, testtier.PlainOr(2, 4))
	if testtier.IsSoak() {
		seeds = 200
	}
	for i := range cmp.Or(*clustertest.Seeds, seeds) {
		seed := testtier.Seed() + uint64(i)
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := draw(seed)
			t.Log(s)
			synctest.Test(t, func(t *testing.T) { newTrial(t, s).run() })
		})
	}
}
