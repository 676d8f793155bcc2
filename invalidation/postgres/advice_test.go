//go:build unix

package postgres

import (
	"errors"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// The README's statement for a column that every request writes removes the key only if the column
// is NULL or old. Any other update of that column removes the key too.
func TestReadmeLimitsRemovalsForBusyColumn(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	limited := regexp.MustCompile(`(?s)UPDATE users SET last_login_at.*?;`).FindString(string(readme))
	if limited == "" {
		t.Fatal("README.md has no statement that writes last_login_at")
	}
	limited = strings.ReplaceAll(limited, "$1", "'a'")

	bothWays(t, func(t *testing.T, w way) {
		db := newDatabase(t)
		db.exec("ALTER TABLE users ADD last_login_at timestamptz; INSERT INTO users VALUES ('a')")
		cache := new(fakeCache)
		start(t, w.new(db.config(), []Table{{Name: "users", Cache: cache, Keys: byID}}, testLog(t)))
		eventually(t, "the cache is cleared", func() bool { return cache.has(everything) })
		for i, step := range []struct {
			sql     string
			removes bool
		}{
			{limited, true}, // the column is still NULL
			{limited, false},
			{"UPDATE users SET last_login_at = now() - interval '1 hour' WHERE id = 'a'", true},
			{limited, true},
			{limited, false},
		} {
			cache.take()
			db.exec(step.sql)
			// Two later changes show that the follower has finished with this one. The first may share its batch.
			for _, mark := range []string{"first" + strconv.Itoa(i), "second" + strconv.Itoa(i)} {
				db.exec("INSERT INTO users VALUES ('" + mark + "')")
				eventually(t, "the mark is removed", func() bool { return cache.has(mark) })
			}
			if got := cache.has("a"); got != step.removes {
				t.Errorf("step %d removed the key: %t, want %t\n%s", i, got, step.removes, step.sql)
			}
		}
	})
}

// docs/freshness.md says to lock a row before querying the keys that its deletion will cascade to.
func TestLockedRowGetsNoNewChildren(t *testing.T) {
	db := newDatabase(t)
	db.exec("CREATE TABLE sessions (id text, owner text REFERENCES users ON DELETE CASCADE); INSERT INTO users VALUES ('a')")
	login := openDatabase(t, db.dsn)
	const insert = "INSERT INTO sessions VALUES ('s', 'a')"

	db.exec("BEGIN; SELECT id FROM sessions WHERE owner = 'a'")
	login.exec(insert) // without the lock, the query misses this session
	db.exec("ROLLBACK")

	login.exec("SET lock_timeout = '10ms'")
	db.exec("BEGIN; SELECT FROM users WHERE id = 'a' FOR UPDATE; SELECT id FROM sessions WHERE owner = 'a'")
	_, err := login.conn.Exec(t.Context(), insert)
	const lockNotAvailable = "55P03"
	if pgErr, ok := errors.AsType[*pgconn.PgError](err); !ok || pgErr.Code != lockNotAvailable {
		t.Errorf("inserting a session of a locked user: %v, want a lock timeout", err)
	}
}
