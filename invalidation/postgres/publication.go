package postgres

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// publishedSQL describes how the publication $3 has the tables. A table may be in it by itself, by
// its schema, or by a table whose partition it is. An entry that was dropped and added again has
// a new oid.
//
// The stream describes the replica identity of a partitioned table, but has the old rows of the
// partitions, by their own identities (TestPartitionsSendOldRowsByOwnIdentity).
// So narrow has the identities of the partitions that do not send whole rows, each as a JSON array of columns.
//
// keyless, listed and generated name the tables and partitions that refuse UPDATE and DELETE while they are published,
// by their cause. to_jsonb reads the columns that older servers lack.
const publishedSQL = withTables + `, grouped AS (
    SELECT i, root, sum(hashtextextended(attached, 0))::text AS partitions,
        coalesce(min(oid::regclass::text) FILTER (WHERE relkind <> 'p' AND (relkind = 'f' OR relpersistence = 'u')), '') AS unlogged,
        array_agg(DISTINCT identity) FILTER (WHERE depth > 0 AND relispartition AND relkind = 'r' AND relreplident <> 'f') AS narrow,
        array_agg(oid::regclass::text) FILTER (WHERE leaf AND relreplident <> 'f' AND identity = '[]') AS keyless,
        array_agg(oid::regclass::text) FILTER (WHERE leaf AND relreplident = 'f' AND EXISTS (
            SELECT FROM pg_publication_rel r WHERE prrelid IN (p.oid, root) AND to_jsonb(r) ->> 'prattrs' IS NOT NULL
                AND (SELECT pubupdate OR pubdelete FROM pg_publication WHERE oid = prpubid))) AS listed,
        array_agg(oid::regclass::text) FILTER (WHERE leaf AND EXISTS (
            SELECT FROM pg_attribute WHERE attrelid = p.oid AND attnum > 0 AND attgenerated <> ''
                AND (relreplident = 'f' OR to_jsonb(attname) <@ identity)
                AND attgenerated::text <> (SELECT to_jsonb(b) ->> 'pubgencols' FROM pg_publication b WHERE pubname = $3::text::name)
                AND NOT EXISTS ( -- a column list overrides publish_generated_columns
                    SELECT FROM pg_publication_rel r WHERE prrelid IN (p.oid, root) AND to_jsonb(r) ->> 'prattrs' IS NOT NULL
                        AND attgenerated = 's' OFFSET 0))) AS generated
    FROM parts p, LATERAL (SELECT relkind = 'r' AND (depth = 0 OR relispartition) AS leaf) l, LATERAL (
        SELECT coalesce(jsonb_agg(attname), '[]') AS identity
        FROM pg_index JOIN pg_attribute ON attrelid = p.oid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])
        WHERE indrelid = p.oid AND indisvalid AND indimmediate
            AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
    ) k GROUP BY i, root
)
SELECT i,
    (SELECT concat_ws(' ', pub.oid, pub.xmin, string_agg(concat_ws(':', a.oid,
            (SELECT string_agg(xmin::text, ':' ORDER BY inhseqno) FROM pg_inherits WHERE inhrelid = a.oid),
            (SELECT min(concat_ws(':', oid, xmin)) FILTER (WHERE prpubid = pub.oid) FROM pg_publication_rel WHERE prrelid = a.oid),
            (SELECT s.oid FROM pg_publication_namespace s
                WHERE pnpubid = pub.oid AND pnnspid = (SELECT relnamespace FROM pg_class WHERE oid = a.oid))), ' ' ORDER BY a.oid))
        FROM (SELECT root UNION SELECT relid::oid FROM pg_partition_ancestors(root)) a (oid)),
    partitions, unlogged,
    ARRAY (SELECT attname::text FROM pg_attribute
        WHERE narrow IS NOT NULL AND attrelid = root AND attnum > 0 AND NOT to_jsonb(attname) <@ ALL (narrow)),
    keyless, listed, generated
FROM grouped LEFT JOIN pg_publication pub ON pubname = $3::text::name ORDER BY i`

// noSchemas stands in for pg_publication_namespace, which came with PostgreSQL 15.
const noSchemas = "(SELECT 0::oid AS oid, 0::oid AS pnpubid, 0::oid AS pnnspid)"

// publishedSQLFor returns publishedSQL for a server of some version.
func publishedSQLFor(version int) string {
	if version < 15 {
		return strings.Replace(publishedSQL, "pg_publication_namespace", noSchemas, 1)
	}
	return publishedSQL
}

// safeSteps leads to the steps that publish a table without failing its writes.
const safeSteps = "https://github.com/peercache/peercache/blob/main/invalidation/postgres/README.md#publish-the-tables"

// identityFirst follows each advice that publishes the updates of more tables.
const identityFirst = "; but first make sure that each table and partition that this publishes has a usable replica identity, " +
	"or its updates and deletes will fail: see " + safeSteps

// inspectPublication adds a publication to layouts, and refuses the tables whose changes it leaves out. It returns
// a [*setupError] if it leaves out changes of all tables, or if the stream needs a new slot.
func inspectPublication(ctx context.Context, c *catalog, publication string, now, before layouts) error {
	sql := publishedSQLFor(c.session.version)
	var (
		i                               int
		reporting, partitions, unlogged string
		unsent                          []string
		keyless, listed, generated      []string
	)
	warn := func(tables []string, cause string) {
		for _, table := range tables {
			text := table + " refuses UPDATE and DELETE while it is published, because " + cause + ": see " + safeSteps
			c.follower.logOnce(slog.LevelWarn, text, c.follower.names[i], "")
		}
	}
	columns := []any{&i, &reporting, &partitions, &unlogged, &unsent, &keyless, &listed, &generated}
	if err := c.eachTable(ctx, sql, []any{publication}, columns, func() {
		warn(keyless, "it has no replica identity: set REPLICA IDENTITY FULL, or DEFAULT with a primary key that is not DEFERRABLE")
		warn(listed, "it has REPLICA IDENTITY FULL, and a column list in a publication: publish it without the list")
		warn(generated, "its replica identity has an unpublished generated column: "+
			"ALTER PUBLICATION ... SET (publish_generated_columns = stored), or use an identity without that column if it is virtual")
		if unlogged != "" {
			now[i].refusef("%s is unlogged or foreign, so replication has none of its changes: "+
				"use Notifications, or ALTER TABLE %[1]s SET LOGGED"+identityFirst, unlogged)
		}
		if c.session.version < 15 {
			reporting += partitions // its sender leaves out a table that it has seen before ATTACH PARTITION
		}
		now[i].reporting = reporting + unlogged // FOR ALL TABLES includes a table once it is logged
		now[i].unsent = unsent
	}); err != nil {
		return err
	}
	if slices.EqualFunc(now, before, func(a, b layout) bool { return a.reporting == b.reporting }) {
		for i := range now {
			now[i].unpublished = before[i].unpublished
		}
	} else if err := checkPublication(ctx, c, publication, now); err != nil {
		if before != nil && isLocked(err) {
			return refusef("the publication or one of its tables was altered: reconnecting")
		}
		return err
	}
	for i, name := range c.follower.names {
		l := &now[i]
		if !l.exists() {
			l.refusef("the table %s does not exist: drop its Table, or create it and ALTER PUBLICATION %s ADD TABLE %[1]s"+identityFirst,
				name.quoted(), pgx.Identifier{publication}.Sanitize())
		}
		l.refusal = cmp.Or(l.refusal, l.unpublished)
		if before != nil && l.refusal == "" && (l.reporting != before[i].reporting || before[i].refusal != "") {
			// A Clear is not enough: a transaction that wrote while the table was unpublished may commit
			// after it. A new slot waits for that (TestWriteWhileUnpublishedIsNotMissed).
			return refusef("the table %s or its publication was altered: reconnecting", name.quoted())
		}
	}
	return nil
}

// filtersSQL has a row for each pair of schema and table in the JSON array $2. It says whether the publication $1 has a row filter
// for the table, or is NULL if it lacks the table. It uses to_jsonb, because PostgreSQL 14 lacks the column.
//
// A window matches the tables, and IS TRUE makes IN a look-up in a hash table. Joins could take quadratic time.
const filtersSQL = `WITH wanted AS (
    SELECT n, (pair ->> 0)::name AS schema, (pair ->> 1)::name AS name FROM json_array_elements($2::json) WITH ORDINALITY t (pair, n)
), matched AS (
    SELECT n, bool_or(filtered) OVER (PARTITION BY schema, name) AS filtered FROM (
        SELECT *, NULL AS filtered FROM wanted
        UNION ALL SELECT NULL, schemaname, tablename, to_jsonb(p) ->> 'rowfilter' IS NOT NULL FROM pg_publication_tables p
        WHERE pubname = $1 AND (tablename IN (SELECT name FROM wanted)) IS TRUE
    ) t
)
SELECT filtered FROM matched WHERE n IS NOT NULL ORDER BY n`

// checkPublication notes in now the tables whose changes a publication leaves out, in one round trip. It is repeated only
// after a change, because pg_publication_tables may wait for the locks of all published tables.
func checkPublication(ctx context.Context, c *catalog, publication string, now layouts) error {
	var pairs [][2]string
	for _, t := range c.follower.names {
		pairs = append(pairs, [2]string{t.schema, t.name})
	}
	tables, err := json.Marshal(pairs)
	if err != nil {
		return err
	}
	var batch pgconn.Batch // one transaction
	add := func(sql string, args ...[]byte) { batch.ExecParams(sql, args, nil, nil, nil) }
	// The server gives up before ctx does, so that the caller can tell a lock from a server that is down.
	add("SELECT set_config('lock_timeout', '1s', true)")
	add("SELECT pubinsert AND pubupdate AND pubdelete AND pubtruncate FROM pg_publication WHERE pubname = $1", []byte(publication))
	add(filtersSQL, []byte(publication), tables)
	name := pgx.Identifier{publication}.Sanitize()
	results, err := c.session.conn.PgConn().ExecBatch(ctx, &batch).ReadAll()
	if err != nil {
		return fmt.Errorf("checking the publication %s: %w", name, err)
	}
	switch complete := results[1].Rows; {
	case len(complete) == 0:
		return refusef("the publication %s does not exist: create it for the tables of the cache"+identityFirst, name)
	case string(complete[0][0]) != "t":
		return refusef("the publication does not publish all operations: remove any row filters and column lists from it, "+
			"and then ALTER PUBLICATION %s SET (publish = 'insert, update, delete, truncate')"+identityFirst, name)
	}
	for i, table := range c.follower.names {
		switch string(results[2].Rows[i][0]) {
		case "":
			now[i].unpublished = fmt.Sprintf("the publication %s lacks a table: ALTER PUBLICATION %[1]s ADD TABLE %s; "+
				"if the table has partitions, also SET (publish_via_partition_root)"+identityFirst, name, table.quoted())
		case "t":
			now[i].unpublished = fmt.Sprintf("the publication %s has a row filter for %s, and would leave out changes: publish the table without WHERE",
				name, table.quoted())
		}
	}
	return nil
}
