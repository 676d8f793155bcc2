//go:build unix

package postgres

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/peercache/peercache/internal/testflag"
)

// withoutHandover are the releases whose Followers know no handover, the latest first.
var withoutHandover = []string{"b01a175", "c2629a8", "7a8ba1e", "79cda21"}

// buildEarlier builds testdata/follower with the module of a commit, and returns the program's path.
func buildEarlier(t *testing.T, commit string) string {
	t.Helper()
	if err := exec.CommandContext(t.Context(), "git", "cat-file", "-e", commit+"^{commit}").Run(); err != nil {
		t.Skipf("!!! NOT TESTED: a Follower of commit %s, because git does not find it here (%v): run git fetch --unshallow", commit, err)
	}
	const script = `git -C ../.. archive "$1" | tar -xC "$2"
cp -R testdata/follower "$2/invalidation/postgres/earlier"
cd "$2/invalidation/postgres"
GOWORK=off go build -buildvcs=false -ldflags='-s -w' -o "$2/follower" ./earlier`
	dir := t.TempDir()
	if out, err := exec.CommandContext(t.Context(), "sh", "-ec", script, "sh", commit, dir).CombinedOutput(); err != nil {
		t.Fatalf("building a Follower of %s: %v\n%s", commit, err, out)
	}
	return filepath.Join(dir, "follower")
}

// Real processes of a release take turns with new Followers. Another one follows the same database
// for another group meanwhile, and would clear its cache for a notification that it does not know.
func TestFollowersOfEarlierReleasesRunBesideNewOnes(t *testing.T) {
	t.Parallel()
	for _, commit := range testflag.FullOr(withoutHandover, withoutHandover[:1]) {
		t.Run(commit, func(t *testing.T) {
			if shared == nil {
				t.Skip("NOT TESTED: PostgreSQL is not installed")
			}
			program := buildEarlier(t, commit)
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
	if g.change(1); first.Stats().Connected {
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
