package postgres

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// This file handles database set-ups in which the Follower would miss changes, such as a table
// whose trigger is disabled. The Follower refuses such a set-up, and logs how to fix it. There are
// two kinds of refusal:
//
//   - A fault of the server or of the whole publication is returned as a [*setupError]. It ends the
//     connection, and Run tries again later. If the Follower was following until then, it clears
//     the caches once.
//   - A fault of one table is recorded in the table's layout, the description that the Follower
//     regularly reads from the system catalog (see catalog.go). The other tables are still
//     followed. The caches of the refused table are cleared every stallTimeout instead, which
//     limits how long they can serve old values. These Clears are skipped while the server accepts
//     no new connections.
//
// A table that does not exist is refused too, but needs no periodic Clear, because it has no rows
// that could change. Its caches are cleared once, when it disappears.

// A setupError says why a set-up would lose changes, and how to fix it.
type setupError struct{ text string }

func (e *setupError) Error() string { return e.text }

// refusef returns a [*setupError] with a formatted message.
func refusef(format string, args ...any) error { return &setupError{fmt.Sprintf(format, args...)} }

// refusef marks the table as refused, with a formatted reason. If the table is already refused, it
// keeps the first reason.
func (l *layout) refusef(format string, args ...any) {
	if l.refusal == "" {
		l.refusal = fmt.Sprintf(format, args...)
	}
}

// refuses reports whether the latest check of the catalog refused any table.
func (c *catalog) refuses() bool {
	return slices.ContainsFunc(c.layouts, func(l layout) bool { return l.refusal != "" })
}

// unfollowed returns the caches whose rows can change unnoticed, because they depend on a table
// that exists but is refused. A cache may appear more than once.
func (c *catalog) unfollowed() (caches []Cache) {
	f := c.follower
	for i, l := range c.layouts {
		if l.refusal != "" && l.exists() {
			caches = append(caches, f.orders[f.names[i]]...)
		}
	}
	return caches
}

// logRefusals logs every table whose refusal has appeared, changed or ended since it was last
// logged.
func (c *catalog) logRefusals() {
	f := c.follower
	for i, l := range c.layouts {
		name := f.names[i]
		switch {
		case l.refusal == f.refusals[name]: // nothing new to log
		case l.refusal == "":
			f.log().Info("the set-up of a table is correct again", "table", name.String())
		case l.exists():
			f.log().Warn(fmt.Sprintf("not following the database for one table: clearing its caches every %v instead", f.stallTimeout),
				"table", name.String(), "err", l.refusal)
		default:
			f.log().Warn("not following the database for one table", "table", name.String(), "err", l.refusal)
		}
		f.refusals[name] = l.refusal
	}
}

// clearUnfollowed queues a Clear of the caches of refused tables, at most once every stallTimeout. It
// is called after each periodic check of the catalog.
func (c *catalog) clearUnfollowed(q *queue) {
	f := c.follower
	caches := c.unfollowed()
	if len(caches) == 0 {
		c.clearTimerStart = time.Now()
		return
	}
	if time.Since(c.clearTimerStart) < f.stallTimeout {
		return
	}
	c.clearTimerStart = time.Now()

	// After a Clear, the loaders may need new connections, so skip it if the server accepts none.
	// mayClear finds out by connecting, which must not hold up the reading of changes.
	c.session.inBackground(func(ctx context.Context) {
		if f.mayClear(ctx, c.session) {
			q.addClears(caches, 0)
		}
	})
}
