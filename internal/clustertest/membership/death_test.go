package membership_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/clustertest"
	"github.com/peercache/peercache/internal/testtier"
)

// Simulated time shows how long the protocol alone takes until all members have noticed a
// death. Processes on loopback take as long (TestKilledProcessLeavesRingInTenSeconds).
// In the soak, clusters of more sizes are measured.
func TestDeathIsDetectedInThreeSeconds(t *testing.T) {
	testtier.Slow(t)
	sizes, kills := []int{3}, 3
	switch {
	case testtier.IsSoak():
		sizes, kills = []int{2, 3, 5, 10}, 50
	case testtier.IsFull():
		kills = 20
	}
	for _, n := range sizes {
		t.Run(fmt.Sprint(n, " nodes"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := clustertest.NewCluster(t, n)
				var took []time.Duration
				for range kills {
					// Wait until gossip has forgotten the previous death: memberlist would
					// wait for the dead member to confirm a suspicion. The random part makes
					// the death happen anywhere between two probes.
					time.Sleep(70*time.Second + rand.N(time.Second))
					last := c.Len() - 1
					c.Kill(last)
					start := time.Now()
					c.Converge()
					took = append(took, time.Since(start))
					c.Add()
					c.Converge()
				}
				slices.Sort(took)
				shortest, median, longest := took[0], took[len(took)/2], took[len(took)-1]
				t.Logf("%d kills of one of %d: noticed by all after min %v, median %v, max %v", len(took), n, shortest, median, longest)
				if shortest < 2*time.Second {
					t.Errorf("noticed after %v: a pause of 2s must not count as a death", shortest)
				}
				if median > 4*time.Second || longest > 10*time.Second {
					t.Errorf("noticed after %v, at most %v, want about 3s, and never 10s", median, longest)
				}
			})
		})
	}
}

func TestMassFailureIsLogged(t *testing.T) {
	clustertest.InBubble(t, func(t *testing.T) {
		var log clustertest.Warnings
		a := clustertest.NewUnjoined(t, clustertest.Anywhere, peercache.NodeOptions{Logger: slog.New(&log)}, clustertest.ValueOf)
		if err := a.Join(t.Context()); err != nil {
			t.Fatal(err)
		}
		others := []*clustertest.RealNode{clustertest.NewJoined(t, clustertest.ValueOf, a.GossipAddr()), clustertest.NewJoined(t, clustertest.ValueOf, a.GossipAddr())}
		clustertest.Eventually(t, "three nodes", clustertest.HavePeers(3, append(others, a)...))
		for _, n := range others {
			n.Kill()
		}
		clustertest.Eventually(t, "both deaths are noticed", clustertest.HavePeers(1, a))
		clustertest.Eventually(t, "the mass failure is logged", func() bool { return log.Count("vanished at once", "n=2", "of=2") == 1 })
	})
}
