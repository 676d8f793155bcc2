//go:build unix

package postgres

import (
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/peercache/peercache/internal/releasetest"
	"github.com/peercache/peercache/internal/testtier"
)

// buildEarlier builds testdata/follower with the module of a release, and returns the program's path.
func buildEarlier(t *testing.T, release string) string {
	t.Helper()
	return releasetest.Build(t, release, os.DirFS("testdata/follower"))
}

// Real processes of a release take turns with new Followers. Another one follows the same database
// for another group meanwhile, and would clear its cache for a notification that it does not know.
func TestFollowersOfEarlierReleasesRunBesideNewOnes(t *testing.T) {
	t.Parallel()
	const lastWithoutHandover = "v0.4.0"
	for _, release := range testtier.FullOr(releasetest.UpTo(t, lastWithoutHandover), []string{lastWithoutHandover}) {
		t.Run(release, func(t *testing.T) {
			needServer(t)
			program := buildEarlier(t, release)
			bothWays(t, func(t *testing.T, w way) { rollFromAndTo(t, w, program) })
		})
	}
}

func rollFromAndTo(t *testing.T, w way, program string) {
	t.Helper()
	g := newGroup(t, newDatabase(t))
	awaitClear := func(c *child) {
		t.Helper()
		eventually(t, "the earlier Follower clears its cache", func() bool { return c.says("Clear\n") })
	}
	bystander, earlier := startProgram(t, nil, program, g.dsn, w.name, "other"), startProgram(t, nil, program, g.dsn, w.name, g.name)
	awaitClear(bystander)
	awaitClear(earlier)

	first := g.newProcess(w).start()
	g.change(1)
	if first.Stats().Connected {
		t.Error("a new Follower follows while it is the turn of an earlier one")
	}
	earlier.stop()
	g.awaitFresh()
	eventually(t, "the new Follower clears the cache after an earlier one", func() bool { return first.Stats().Clears == 1 })

	second := g.newProcess(w).start()
	first.end()
	g.awaitFresh()
	second.checkClears(0)

	earlier = startProgram(t, nil, program, g.dsn, w.name, g.name)
	eventually(t, "the earlier Follower waits", func() bool {
		return g.text("SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%pg_try_advisory_lock%' AND application_name = "+literal(g.name)) == "1"
	})
	second.end() // would wait a minute if it took the earlier one for a successor
	awaitClear(earlier)

	g.exec("INSERT INTO users VALUES ('Zoe')")
	for _, c := range []*child{bystander, earlier} {
		eventually(t, "the earlier Follower removes a row", func() bool { return c.says("Zoe") })
		if n := strings.Count(c.output(), "Clear\n"); n != 1 {
			t.Errorf("an earlier Follower has made %d Clears, want only its first", n)
		}
	}
}

func TestFollowersOfEarlierReleasesHandOverWithoutClear(t *testing.T) {
	t.Parallel()
	releases := releasetest.From(t, "v0.10.0")
	for _, release := range testtier.FullOr(releases, releases[len(releases)-1:]) {
		t.Run(release, func(t *testing.T) {
			needServer(t)
			program := buildEarlier(t, release)
			bothWays(t, func(t *testing.T, w way) {
				db := openDatabase(t, ownServer(t).dsn("postgres")) // the transactions of other tests would delay a slot
				db.createUsers()
				g := newGroup(t, db)
				first := g.newProcess(w).lead()
				earlier := startProgram(t, nil, program, g.dsn, w.name, g.name)
				eventually(t, "the earlier Follower waits", func() bool { return g.candidates() == 2 })
				first.end()
				g.exec("INSERT INTO users VALUES ('Zoe')")
				eventually(t, "the earlier Follower removes a row", func() bool { return earlier.says("Zoe") })

				second := g.newProcess(w).start()
				earlier.stop()
				eventually(t, "the new Follower keeps the cache", func() bool { return second.log.has(slog.LevelInfo, "kept=1") })
				if earlier.says("Clear\n") {
					t.Error("the earlier Follower has cleared its cache")
				}
			})
		})
	}
}
