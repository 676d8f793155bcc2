package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// PostgreSQL reports no change of its catalog. Yet a migration can change rows, or end
// their reports. So the Follower reads the catalog again and again. It clears the caches
// of a table that differs, and refuses a set-up that would lose changes.
//
// A stream of replication also reconnects when an accepted table's place in the publication changes, and with
// PostgreSQL 14 when the table's partitions change.
//
// Event triggers would tell at once, but only a superuser can create them.

// checkEvery is how often the Follower reads the catalog. Arbitrary: a few queries a
// second are no burden.
const checkEvery = time.Second

// A layout is the catalog's description of a table.
type layout struct {
	storage   string   // changes with the table's identity, name, files, columns and partitions
	generated []string // columns
	virtual   []string // generated columns that are not stored

	reporting string   // changes with the triggers' identity, or the table's place in the publication
	switched  string   // for Notifications: changes when a trigger is switched off or on; "" after TriggerSQL
	unsent    []string // for Replication: columns that old rows of some partition lack

	refusal     string // why changes of the table would be lost, and how to correct that; "" if it is accepted
	unpublished string // for Replication: the refusal that the latest checkPublication has found
}

func (l *layout) exists() bool { return l.storage != "" }

// hides reports whether rows may have changed unreported since an earlier layout.
func (l *layout) hides(before layout) bool {
	return l.storage != before.storage || l.reporting != before.reporting || l.refusal != before.refusal ||
		l.switched != before.switched && l.switched != "" ||
		slices.ContainsFunc(l.unsent, func(column string) bool { return !slices.Contains(before.unsent, column) })
}

// layouts has a layout for each followed table, in the order of Follower.names.
type layouts []layout

// An inspector adds to now what one way of following needs to know. before is nil in a first check.
type inspector func(ctx context.Context, c *catalog, now, before layouts) error

// A catalog reads the layouts of the followed tables from a session. One goroutine uses it.
type catalog struct {
	follower *Follower
	session  *session
	inspect  inspector

	layouts layouts
	period  time.Duration // until the next check
	freshAt time.Time     // when no cache was unfollowed, or their latest Clear was due
}

// await makes the first check of a turn. If a migration has locked a published table, it waits
// for the migration's end, as the slot would have to.
func (c *catalog) await(ctx context.Context) error {
	cause := func(context.Context) (string, error) { return "a transaction that has locked a published table", nil }
	for {
		if err := c.checkAnew(ctx); !isLocked(err) {
			c.logRefusals()
			return err
		}
		if err := c.follower.keepWaiting(ctx, ctx, c.session, cause); err != nil {
			return err
		}
	}
}

// isLocked reports whether a query has run into its lock_timeout, as a check does if a migration has locked a table.
func isLocked(err error) bool {
	const lockNotAvailable = "55P03"
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == lockNotAvailable
}

// checkAnew forgets the earlier checks, and makes a first one.
func (c *catalog) checkAnew(ctx context.Context) error {
	c.layouts = nil
	c.freshAt = time.Now()
	_, err := c.check(ctx, connectTimeout)
	return err
}

// check reads the catalog. It returns the tables whose rows may have changed unreported since
// the last check, or a [*setupError].
func (c *catalog) check(ctx context.Context, timeout time.Duration) (changed []tableName, err error) {
	f := c.follower
	now := make(layouts, len(f.names))
	if err := c.session.use(ctx, timeout, func(ctx context.Context) error {
		began := time.Now()
		defer func() { c.period = min(max(f.every, 10*time.Since(began)), f.quiet) }() // thousands of partitions take long
		if err := c.readTables(ctx, now); err != nil {
			return err
		}
		return c.inspect(ctx, c, now, c.layouts)
	}); err != nil {
		return nil, err
	}
	for i, before := range c.layouts {
		if now[i].hides(before) {
			changed = append(changed, f.names[i])
		}
	}
	c.layouts = now
	return changed, nil
}

// recheck is check for a running Follower: it queues a Clear of the caches of changed and of refused tables.
func (c *catalog) recheck(ctx context.Context, q *queue) error {
	f := c.follower
	changed, err := c.check(ctx, f.quiet)
	if err != nil {
		return err
	}
	f.connected.Store(!c.refuses())
	c.logRefusals()
	for _, name := range changed {
		f.log.Info("clearing the caches of a table, because it was altered", "table", name.String())
		q.addClears(f.orders[name], 0)
	}
	c.clearUnfollowed(q)
	return nil
}

// layout returns the latest layout of a table.
func (c *catalog) layout(name tableName) layout {
	if i, ok := slices.BinarySearchFunc(c.follower.names, name, tableName.compare); ok {
		return c.layouts[i]
	}
	return layout{}
}

// withTables begins the queries of the catalog. followed has the tables that exist, and i is
// their index in Follower.names. parts has them too, and all their partitions and children. root is the followed table.
//
// These queries lock no table, so that no migration blocks them. pg_partition_tree would.
//
// A service may have thousands of tables, and the planner cannot estimate their number. So each query reads parts once,
// and groups it. OFFSET 0 makes the server look up rows by an index, where a join might scan a catalog for each table
// (TestCostOfCheckIsLinearInTables).
const withTables = `WITH RECURSIVE followed AS (
    SELECT n - 1 AS i, c.oid FROM unnest($1::text[], $2::text[]) WITH ORDINALITY t (schema, name, n), LATERAL (
        SELECT oid FROM pg_class
        WHERE relname = t.name::name AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = t.schema::name) OFFSET 0
    ) c
), tree AS (
    SELECT i, oid AS root, oid, 0 AS depth, '' AS attached FROM followed
    UNION ALL SELECT i, root, inhrelid, depth + 1, h.xmin::text FROM tree JOIN pg_inherits h ON inhparent = oid
), parts AS (
    SELECT tree.*, c.* FROM tree, LATERAL (
        SELECT relname, relnamespace, reltype, relkind, relfilenode, relispartition, relpersistence, relreplident
        FROM pg_class WHERE oid = tree.oid OFFSET 0
    ) c
)`

// eachTable runs a query that begins with withTables, scans each row into columns, and calls
// row. The query's own parameters begin with $3.
func (c *catalog) eachTable(ctx context.Context, sql string, args, columns []any, row func()) error {
	var schemas, names []string
	for _, t := range c.follower.names {
		schemas, names = append(schemas, t.schema), append(names, t.name)
	}
	args = append([]any{schemas, names}, args...)
	if c.layouts == nil { // to prepare the query would add a round trip to a handover
		args = append([]any{pgx.QueryExecModeExec}, args...)
	}
	rows, err := c.session.conn.Query(ctx, sql, args...)
	if err == nil {
		_, err = pgx.ForEachRow(rows, columns, func() error {
			row()
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("checking the tables: %w", err)
	}
	return nil
}

// tablesSQL describes the tables. The row of a table's type changes when the table is renamed,
// and its file when it is truncated or rewritten.
const tablesSQL = withTables + `, grouped AS (
    SELECT i, root, min(relkind::text) FILTER (WHERE depth = 0) AS kind, min(reltype) FILTER (WHERE depth = 0) AS reltype,
        sum(hashtextextended(concat_ws(' ', oid, relfilenode, attached), 0)) AS files,
        array_agg((SELECT nspname::text FROM pg_namespace WHERE oid = relnamespace) ORDER BY oid) FILTER (WHERE child) AS schemas,
        array_agg(relname::text ORDER BY oid) FILTER (WHERE child) AS names
    FROM parts, LATERAL (SELECT depth = 1 AND NOT relispartition AND relpersistence <> 't' AS child) c GROUP BY i, root
)
SELECT i, kind, concat_ws(' ', (SELECT xmin FROM pg_type WHERE oid = reltype), a.columns, files),
    a.generated, a.virtual, schemas, names
FROM grouped, LATERAL (
    SELECT string_agg(concat_ws(' ', attname, atttypid, attgenerated), ',' ORDER BY attnum) AS columns,
        array_agg(attname::text) FILTER (WHERE attgenerated <> '') AS generated,
        array_agg(attname::text) FILTER (WHERE attgenerated = 'v') AS virtual
    FROM pg_attribute WHERE attrelid = root AND attnum > 0
) a ORDER BY i`

// readTables fills in what both ways of following need to know.
func (c *catalog) readTables(ctx context.Context, now layouts) error {
	f := c.follower
	var (
		i              int
		kind           string
		l              layout
		schemas, names []string
	)
	return c.eachTable(ctx, tablesSQL, nil, []any{&i, &kind, &l.storage, &l.generated, &l.virtual, &schemas, &names}, func() {
		now[i] = l
		switch kind {
		case "v":
			now[i].refusef("%s is a view, and PostgreSQL reports only the changes of tables: name the tables that the view reads instead, each in a Table", f.names[i].quoted())
		case "m":
			now[i].refusef("%s is a materialized view, and PostgreSQL does not report its changes: drop its Table, and call the cache's Clear after REFRESH MATERIALIZED VIEW",
				f.names[i].quoted())
		}
		for j := range names {
			// A query of the parent returns the child's rows, but their changes have the child's name.
			child := tableName{schemas[j], names[j]}
			for _, t := range f.tables[f.names[i]] {
				if !slices.ContainsFunc(f.tables[child], func(other Table) bool { return other.Cache == t.Cache }) {
					now[i].refusef("the table %s inherits from %s, and its changes would be missed: add a Table for it with the same Cache", child.quoted(), t.name())
				}
			}
		}
	})
}
