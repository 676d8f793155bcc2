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

// This file detects schema migrations by polling PostgreSQL's system catalog.
//
// The Follower relies on triggers or replication to report changed rows. A migration can change
// rows without such a report, as when it rewrites or replaces a table. It can also stop the reports
// altogether, as when it disables a trigger. PostgreSQL does not announce changes to its catalog.
// (Event triggers would, but only a superuser can create them.)
//
// The Follower therefore reads a description of each table, called a layout, about once a second.
// If the layout differs from the previous one, it clears the caches that depend on the table. If
// the layout shows that future changes would be lost, it refuses the table: it logs how to fix the
// set-up, and clears those caches periodically until then (see refusal.go).
//
// With Replication, the Follower also reconnects if an accepted table's entry in the publication
// changes, or, on PostgreSQL 14, if the table's partitions change (see publication.go).

// checkInterval is how often the Follower normally reads the catalog. The value is arbitrary: a few
// queries per second are no burden.
const checkInterval = time.Second

// A layout describes one followed table, as the catalog showed it at one time.
//
// The fingerprints are opaque strings, made to be compared with those of an earlier layout.
type layout struct {
	// storageFingerprint changes when the table is replaced or renamed, or when its files, columns
	// or partitions change. It is empty if the table does not exist.
	storageFingerprint string

	// generated lists the table's generated columns.
	generated []string

	// virtual lists the generated columns that are not stored.
	virtual []string

	// reportingFingerprint identifies what reports the table's changes: its triggers with
	// Notifications, or its entry in the publication with Replication.
	reportingFingerprint string

	// toggleFingerprint changes when a trigger is disabled or enabled. Executing the statements of
	// Table.TriggerSQL resets it to "". Only Notifications sets it.
	toggleFingerprint string

	// unsentColumns lists the columns that at least one partition omits from the old rows that it
	// sends. Only Replication sets it.
	unsentColumns []string

	// refusal says why changes to the table would be lost, and how to fix that. It is empty if the
	// table is accepted.
	refusal string

	// publicationRefusal is the refusal, if any, that the latest checkPublication found. It is kept
	// separately because that check is not repeated every time. Only Replication sets it.
	publicationRefusal string
}

func (l *layout) exists() bool { return l.storageFingerprint != "" }

// mayHaveMissedChanges reports whether rows may have changed without a report between an earlier
// layout of the table and l.
func (l *layout) mayHaveMissedChanges(before layout) bool {
	return l.storageFingerprint != before.storageFingerprint || // the table was altered
		// Its triggers were replaced, or its entry in the publication changed.
		l.reportingFingerprint != before.reportingFingerprint ||
		// A fault in the set-up appeared, changed or was fixed.
		l.refusal != before.refusal ||
		// A trigger was disabled or enabled, other than by TriggerSQL.
		l.toggleFingerprint != before.toggleFingerprint && l.toggleFingerprint != "" ||
		// A partition stopped sending a column of its old rows.
		slices.ContainsFunc(l.unsentColumns, func(column string) bool {
			return !slices.Contains(before.unsentColumns, column)
		})
}

// layouts holds one layout for each followed table, in the order of Follower.names.
type layouts []layout

// An inspector fills in the fields of current that are specific to Notifications (inspectTriggers)
// or to Replication (inspectPublication). before is the result of the previous check, or nil if
// this is the first one.
type inspector func(ctx context.Context, c *catalog, current, before layouts) error

// A catalog reads the layouts of the followed tables, and remembers the latest ones.
// It is not safe for concurrent use.
type catalog struct {
	follower *Follower
	session  *session
	inspect  inspector

	// layouts is the result of the latest successful check, or nil before the first.
	layouts layouts

	// period is how long to wait before the next check. It grows if checks are slow.
	period time.Duration

	// clearTimerStart times the periodic Clear of the caches of refused tables. It is the last time
	// that there were no such caches, or that their Clear was due.
	clearTimerStart time.Time
}

// awaitFirstCheck makes the first check when a Follower is about to start following. If a migration
// holds a lock on a published table, it retries until the migration ends. Creating the replication
// slot would have to wait for the migration anyway.
func (c *catalog) awaitFirstCheck(ctx context.Context) error {
	cause := func(context.Context) (string, error) {
		return "a transaction that has locked a published table", nil
	}
	for {
		if err := c.resetAndCheck(ctx); !isLockTimeout(err) {
			c.logRefusals()
			return err
		}
		if err := c.follower.clearWhileWaiting(ctx, ctx, c.session, cause); err != nil {
			return err
		}
	}
}

// isLockTimeout reports whether a query failed because its lock_timeout expired. That can happen to
// a check if a migration has locked a table.
func isLockTimeout(err error) bool {
	const lockNotAvailable = "55P03"
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && e.Code == lockNotAvailable
}

// resetAndCheck discards the results of earlier checks, and reads the catalog.
func (c *catalog) resetAndCheck(ctx context.Context) error {
	c.layouts = nil
	c.clearTimerStart = time.Now()
	_, err := c.check(ctx, connectTimeout)
	return err
}

// check reads the catalog, and updates c.layouts. It returns the tables whose rows may have changed
// without a report since the previous check. The error is a [*setupError] if the Follower cannot
// continue on this connection because of the database's set-up.
func (c *catalog) check(ctx context.Context, timeout time.Duration) (changed []tableName, err error) {
	f := c.follower
	current := make(layouts, len(f.names))
	if err := c.session.use(ctx, timeout, func(ctx context.Context) error {
		began := time.Now()
		// With thousands of partitions a check is slow. Pause for ten times as long as it took, but
		// at least for checkInterval and at most for stallTimeout.
		defer func() { c.period = min(max(f.checkInterval, 10*time.Since(began)), f.stallTimeout) }()
		if err := c.readTables(ctx, current); err != nil {
			return err
		}
		return c.inspect(ctx, c, current, c.layouts)
	}); err != nil {
		return nil, err
	}
	for i, before := range c.layouts {
		if current[i].mayHaveMissedChanges(before) {
			changed = append(changed, f.names[i])
		}
	}
	c.layouts = current
	return changed, nil
}

// recheck is the periodic check of a running Follower. It queues a Clear for the caches of every
// table that was altered, and for the caches of refused tables when their periodic Clear is due.
func (c *catalog) recheck(ctx context.Context, q *queue) error {
	f := c.follower
	changed, err := c.check(ctx, f.stallTimeout)
	if err != nil {
		return err
	}
	f.connected.Store(!c.refuses())
	c.logRefusals()
	for _, name := range changed {
		f.log().Info("clearing the caches of a table, because it was altered", "table", name.String())
		q.addClears(f.orders[name], 0)
	}
	c.clearUnfollowed(q)
	return nil
}

// layout returns the latest layout of a table, or the zero layout if the table is not followed.
func (c *catalog) layout(name tableName) layout {
	if i, ok := slices.BinarySearchFunc(c.follower.names, name, tableName.compare); ok {
		return c.layouts[i]
	}
	return layout{}
}

// withTables is the WITH clause that the periodic catalog queries start with. $1 and $2 are the
// schemas and names of the followed tables. It defines these relations:
//
//   - followed has a row for each of those tables that exists. Column i is the table's index in
//     Follower.names.
//   - tree adds all their partitions and INHERITS children. Column root is the followed table,
//     depth is the distance from it, and attached changes when a child is attached again.
//   - parts is tree with some columns of pg_class added.
//
// The queries lock no table, so a migration cannot block them. That rules out pg_partition_tree.
//
// A service may have thousands of tables, and the planner cannot estimate how many. To keep the
// cost linear, each query reads parts once and groups it. OFFSET 0 forces an index lookup, where a
// join might scan a whole system table for each followed table (TestCostOfCheckIsLinearInTables).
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

// eachTable runs a query that starts with withTables. It scans each result row into the pointers in
// columns, and then calls onRow. args are the query's parameters from $3 on.
func (c *catalog) eachTable(ctx context.Context, sql string, args, columns []any, onRow func()) error {
	var schemas, names []string
	for _, t := range c.follower.names {
		schemas, names = append(schemas, t.schema), append(names, t.name)
	}
	args = append([]any{schemas, names}, args...)
	if c.layouts == nil {
		// The first check may be part of a handover from another Follower, which has a time limit.
		// Preparing the statement would add a round trip.
		args = append([]any{pgx.QueryExecModeExec}, args...)
	}
	rows, err := c.session.conn.Query(ctx, sql, args...)
	if err == nil {
		_, err = pgx.ForEachRow(rows, columns, func() error {
			onRow()
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("checking the tables: %w", err)
	}
	return nil
}

// tablesSQL returns a row for each followed table that exists: its index, its relkind, its storage
// fingerprint, its generated and its virtual columns, and the schemas and names of its direct
// INHERITS children.
//
// The fingerprint includes the xmin of the table's row in pg_type, which changes when the table is
// renamed, and the relfilenode of each part, which changes when the part is truncated or rewritten.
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

// readTables fills in the fields of current that Notifications and Replication both need. It
// refuses views, and tables with an INHERITS child that is not followed for the same caches.
func (c *catalog) readTables(ctx context.Context, current layouts) error {
	f := c.follower
	var (
		i                        int
		kind                     string
		l                        layout
		childSchemas, childNames []string
	)
	return c.eachTable(ctx, tablesSQL, nil, []any{
		&i, &kind, &l.storageFingerprint, &l.generated, &l.virtual, &childSchemas, &childNames,
	}, func() {
		current[i] = l
		switch kind {
		case "v":
			current[i].refusef("%s is a view, and PostgreSQL reports only the changes of tables: name the tables that the view reads instead, each in a Table",
				f.names[i].quoted())
		case "m":
			current[i].refusef("%s is a materialized view, and PostgreSQL does not report its changes: drop its Table, and call the cache's Clear after REFRESH MATERIALIZED VIEW",
				f.names[i].quoted())
		}
		// A query on the parent also returns the rows of its children, but their changes are
		// reported under the child's name. Each cache of the parent must follow the child too.
		for j := range childNames {
			child := tableName{childSchemas[j], childNames[j]}
			for _, t := range f.tables[f.names[i]] {
				if !slices.ContainsFunc(f.tables[child], func(other Table) bool { return other.Cache == t.Cache }) {
					current[i].refusef("the table %s inherits from %s, and its changes would be missed: add a Table for it with the same Cache",
						child.quoted(), t.name())
				}
			}
		}
	})
}
