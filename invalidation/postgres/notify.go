package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// channel is the channel that the triggers notify.
const channel = "peercache"

// Notifications returns a Follower that listens to the notifications of triggers. Each of the tables needs the triggers
// of [Table.TriggerSQL]. A notification without a payload, by "NOTIFY peercache", clears the caches.
//
// Create config with [pgx.ParseConfig]. It must lead to the primary server, because a replica gets no notifications. A
// pooler such as PgBouncer works in session mode. The Follower refuses a pooler that shares connections between
// transactions.
//
// Notifications panics if config is nil, tables is empty, or a [Table] lacks a field or a method that it needs.
func Notifications(config *pgx.ConnConfig, tables []Table, opts *Options) *Follower {
	f := newFollower(config, tables, opts)
	f.follow = func(ctx context.Context) error {
		return f.withSession(ctx, func(s *session) error { return f.listen(ctx, s) })
	}
	return f
}

// A notification is the payload that triggers send.
type notification struct {
	Schema, Table string
	Row           map[string]string // nil: any rows of the table may have changed
}

// listen follows the notifications of one connection until it fails. It returns
// the reason.
func (f *Follower) listen(ctx context.Context, s *session) error {
	t, err := f.awaitTurn(ctx, s, inspectTriggers)
	if err != nil {
		return err
	}
	if err := s.use(ctx, connectTimeout, func(ctx context.Context) error { return s.conn.PgConn().Exec(ctx, "LISTEN "+channel).Close() }); err != nil {
		return fmt.Errorf("LISTEN: %w", err)
	}
	c := t.catalog
	q := newQueue()
	// The first Clear, or the predecessor, covers the notifications that have arrived so far.
	s.listeners[channel] = func(payload string) { f.notified(q, c, payload) }
	return f.started(ctx, t, &listener{s.conn.PgConn(), c, q}, q, nil) // PostgreSQL notifies when the change is visible
}

// A listener is the [source] of Notifications. Every use of its connection receives them.
type listener struct {
	conn    *pgconn.PgConn
	catalog *catalog
	queue   *queue
}

func (l *listener) follow(ctx, until context.Context, review func(context.Context) error) error {
	for {
		if err := l.readFor(until, l.catalog.period); err != nil {
			return err
		}
		if until.Err() != nil {
			return ctx.Err()
		}
		if err := review(ctx); err != nil { // also shows that the server still answers
			return err
		}
	}
}

func (l *listener) readFor(ctx context.Context, d time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	for {
		if err := l.conn.WaitForNotification(ctx); err != nil {
			if ctx.Err() != nil && !l.conn.IsClosed() {
				return nil
			}
			return err
		}
	}
}

// catchUp has nothing to read: the notifications of all channels arrive in the order of their commits.
func (l *listener) catchUp(ctx context.Context) error { return l.catalog.recheck(ctx, l.queue) }

// notified queues the keys that depend on a notified change. A payload that no
// trigger has sent means that anything may have changed.
func (f *Follower) notified(q *queue, c *catalog, payload string) {
	var n notification
	if json.Unmarshal([]byte(payload), &n) != nil || n.Table == "" || !utf8.ValidString(payload) { // JSON would replace invalid bytes
		f.allChanged(q)
		return
	}
	name := tableName{n.Schema, n.Table}
	if n.Row == nil {
		f.tableChanged(q, 0, name)
		return
	}
	virtual := c.layout(name).virtual // triggers see NULL in these columns
	f.rowChanged(q, 0, name, func(column string) (text, cure string) {
		text, ok := n.Row[column]
		switch {
		case slices.Contains(virtual, column):
			return "", cureGenerated
		case !ok:
			return "", "name it in Table.TriggerSQL, and execute the statements; do so again after a column was renamed, dropped or given another type"
		}
		return text, ""
	})
}
