//go:build unix

package postgres

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

func TestFollowerLogsToLaterDefaultLogger(t *testing.T) {
	defer slog.SetDefault(slog.Default())
	for _, opts := range []*Options{nil, {Group: "shop"}} {
		config, err := pgx.ParseConfig("host=127.0.0.1")
		if err != nil {
			t.Fatal(err)
		}
		f := Notifications(config, []Table{{Name: "users", Cache: new(fakeCache), Keys: byID}}, opts)
		log, later := newLogBook(t)
		slog.SetDefault(later.Logger)
		f.logOnce(slog.LevelWarn, "trouble", tableName{}, "")
		if !log.has(slog.LevelWarn, "trouble") {
			t.Errorf("with the options %+v, the warning has not reached the new default logger at level Warn", opts)
		}
	}
}

func TestWaitingFollowerSaysSoOnce(t *testing.T) {
	t.Parallel()
	bothWays(t, func(t *testing.T, w way) {
		g := newGroup(t, newDatabase(t))
		first := g.newProcess(w).lead()
		second := g.newProcess(w).start()
		second.awaitQueries()
		if first.waitLines() != 0 || second.waitLines() != 1 {
			t.Errorf("the active Follower says %d times that it waits, and the other %d times, want 0 and 1", first.waitLines(), second.waitLines())
		}

		second.disconnect()
		second.awaitQueries()
		if n := second.waitLines(); n != 1 {
			t.Errorf("after a reconnect, %d lines say that the Follower waits, want 1", n)
		}

		// A Follower that has had the turn, and loses it, must not leave "following" as its last word.
		first.end()
		eventually(t, "the second Follower follows", func() bool { return second.Stats().Connected })
		third := g.newProcess(w).start()
		eventually(t, "the third Follower follows", func() bool {
			second.disconnect()
			return third.Stats().Connected
		})
		eventually(t, "the second Follower says again that it waits", func() bool { return second.waitLines() > 1 })
	})
}

// waitLines returns how often the Follower has logged that it waits for its turn.
func (p *process) waitLines() int {
	p.log.mu.Lock()
	defer p.log.mu.Unlock()
	return strings.Count(p.log.text.String(), `level=INFO msg="waiting for another follower`)
}
