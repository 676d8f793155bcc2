package postgres

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// The Follower refuses a set-up that would lose changes. A fault of the server or of the whole publication is a
// [*setupError], and ends the session. A fault of one table is a part of its layout, and stops only that table: its caches
// are cleared every quietFor instead. A table that does not exist has no rows that could change, so the Clear
// for its change of layout is enough.

// A setupError says why a set-up would lose changes, and how to correct it.
type setupError struct{ text string }

func (e *setupError) Error() string { return e.text }

func refusef(format string, args ...any) error { return &setupError{fmt.Sprintf(format, args...)} }

// refusef refuses the table, unless it is refused already.
func (l *layout) refusef(format string, args ...any) {
	if l.refusal == "" {
		l.refusal = fmt.Sprintf(format, args...)
	}
}

// refuses reports whether the latest check has refused a table.
func (c *catalog) refuses() bool {
	return slices.ContainsFunc(c.layouts, func(l layout) bool { return l.refusal != "" })
}

// unfollowed returns the caches that depend on rows whose changes go unnoticed. It may repeat a cache.
func (c *catalog) unfollowed() (caches []Cache) {
	f := c.follower
	for i, l := range c.layouts {
		if l.refusal != "" && l.exists() {
			caches = append(caches, f.orders[f.names[i]]...)
		}
	}
	return caches
}

// logRefusals logs each refusal once, and its end.
func (c *catalog) logRefusals() {
	f := c.follower
	for i, l := range c.layouts {
		name := f.names[i]
		switch {
		case l.refusal == f.refusals[name]:
		case l.refusal == "":
			f.log.Info("the set-up of a table is correct again", "table", name.String())
		case l.exists():
			f.log.Warn(fmt.Sprintf("not following the database for one table: clearing its caches every %v instead", f.quiet),
				"table", name.String(), "err", l.refusal)
		default:
			f.log.Warn("not following the database for one table", "table", name.String(), "err", l.refusal)
		}
		f.refusals[name] = l.refusal
	}
}

// clearUnfollowed queues a Clear of the caches of refused tables, if that is due.
func (c *catalog) clearUnfollowed(q *queue) {
	f := c.follower
	caches := c.unfollowed()
	if len(caches) == 0 {
		c.freshAt = time.Now()
		return
	}
	if time.Since(c.freshAt) < f.quiet {
		return
	}
	c.freshAt = time.Now()
	c.session.inBackground(func(ctx context.Context) {
		if f.mayClear(ctx, c.session) {
			q.addClears(caches, 0)
		}
	})
}
