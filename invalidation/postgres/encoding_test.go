//go:build unix

package postgres

import (
	"log/slog"
	"testing"
)

func TestEncodingThatUserHasNotChosenGetsWarning(t *testing.T) {
	t.Parallel()
	bothWays(t, func(t *testing.T, w way) {
		utf8 := newDatabase(t)
		name := utf8.text("current_database()") + "_latin1"
		utf8.exec("CREATE DATABASE " + name + " ENCODING LATIN1 TEMPLATE template0")
		for _, c := range []struct {
			name, dsn string
			warns     bool
			key       string // that is removed; "" if that depends on the way
		}{
			{"UTF8", utf8.dsn, false, "é"},
			{"LATIN1", shared.dsn(name), true, ""},
			{"converted", shared.dsn(name) + " client_encoding=UTF8", false, "é"},
			{"chosen", shared.dsn(name) + " client_encoding=LATIN1", false, ""},
			{"chosen in options", shared.dsn(name) + " options='-c client_encoding=LATIN1'", false, ""},
		} {
			t.Run(c.name, func(t *testing.T) {
				s := newScene(t, openDatabase(t, c.dsn), w, "CREATE TABLE users (id text PRIMARY KEY)", "id")
				s.follow()
				if got := s.log.has(slog.LevelWarn, "client_encoding"); got != c.warns {
					t.Errorf("a warning of the encoding: %t, want %t", got, c.warns)
				}
				if c.key != "" {
					s.exec("INSERT INTO users VALUES (chr(233))")
					s.await(c.key)
				}
			})
		}
	})
}
