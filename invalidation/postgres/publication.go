package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// publishedSQL describes how the publication $3 has the tables. A table may be in it by itself, by
// its schema, or by a table whose partition it is. An entry that was dropped and added again has
// a new oid.
//
// The stream describes the replica identity of a partitioned table, but has the old rows of the
// partitions, by their own identities (TestPartitionsSendOldRowsByOwnIdentity).
const publishedSQL = withTables + `, narrow AS (
    SELECT i, oid, relreplident FROM parts WHERE depth > 0 AND relispartition AND relkind = 'r' AND relreplident <> 'f'
)
SELECT i,
    (SELECT concat_ws(' ', pub.oid, pub.xmin, string_agg(concat_ws(':', c.oid, h.xmin, r.oid, r.xmin, s.oid), ' ' ORDER BY c.oid, inhseqno))
        FROM (SELECT f.oid UNION SELECT relid::oid FROM pg_partition_ancestors(f.oid)) a JOIN pg_class c USING (oid)
        LEFT JOIN pg_inherits h ON inhrelid = c.oid
        LEFT JOIN pg_publication_rel r ON prpubid = pub.oid AND prrelid = c.oid
        LEFT JOIN pg_publication_namespace s ON pnpubid = pub.oid AND pnnspid = relnamespace),
    (SELECT sum(hashtextextended(attached, 0))::text FROM parts WHERE i = f.i),
    (SELECT coalesce(min(oid::regclass::text), '') FROM parts
        WHERE i = f.i AND relkind <> 'p' AND (relkind = 'f' OR relpersistence = 'u')),
    ARRAY (
        SELECT attname::text FROM pg_attribute WHERE attrelid = f.oid AND attnum > 0 AND EXISTS (SELECT FROM narrow WHERE i = f.i)
        EXCEPT SELECT attname::text FROM narrow p
        JOIN pg_index ON indrelid = p.oid AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
        JOIN pg_attribute ON attrelid = p.oid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])
        WHERE i = f.i GROUP BY attname HAVING count(*) = (SELECT count(*) FROM narrow WHERE i = f.i))
FROM followed f LEFT JOIN pg_publication pub ON pubname = $3::text::name ORDER BY i`

// noSchemas stands in for pg_publication_namespace, which came with PostgreSQL 15.
const noSchemas = "(SELECT 0::oid AS oid, 0::oid AS pnpubid, 0::oid AS pnnspid)"

// inspectPublication adds a publication to layouts. It returns a [*setupError] if the publication
// leaves out changes.
func inspectPublication(ctx context.Context, c *catalog, publication string, now, before layouts) error {
	sql := publishedSQL
	if c.session.version < 15 {
		sql = strings.Replace(sql, "pg_publication_namespace", noSchemas, 1)
	}
	var (
		i                               int
		reporting, partitions, unlogged string
		unsent                          []string
	)
	if err := c.eachTable(ctx, sql, []any{publication}, []any{&i, &reporting, &partitions, &unlogged, &unsent}, func() error {
		if unlogged != "" {
			return refusef("%s is unlogged or foreign, so replication has none of its changes: ALTER TABLE %[1]s SET LOGGED, or use Notifications", unlogged)
		}
		if c.session.version < 15 {
			reporting += partitions // its sender leaves out a table that it has seen before ATTACH PARTITION
		}
		now[i].reporting, now[i].unsent = reporting, unsent
		return nil
	}); err != nil {
		return err
	}
	if before == nil {
		return pgx.BeginFunc(ctx, c.session.conn, func(tx pgx.Tx) error {
			// The server gives up before ctx does, so that the caller can tell a lock from a server that is down.
			if _, err := tx.Exec(ctx, "SET LOCAL lock_timeout = '1s'"); err != nil {
				return err
			}
			return checkPublication(ctx, tx, publication, c.follower.names)
		})
	}
	for i, name := range c.follower.names {
		if now[i].reporting != before[i].reporting {
			// A Clear is not enough: a transaction that wrote while the table was unpublished may commit
			// after it. A new slot waits for that (TestWriteWhileUnpublishedIsNotMissed).
			return refusef("the table %s or its publication was altered: reconnecting", name.quoted())
		}
	}
	return nil
}

// checkPublication returns a [*setupError] if a publication leaves out changes of some tables.
// It is not repeated, because pg_publication_tables may wait for the locks of all published tables.
func checkPublication(ctx context.Context, tx pgx.Tx, publication string, tables []tableName) error {
	name := pgx.Identifier{publication}.Sanitize()
	var complete bool
	err := tx.QueryRow(ctx, "SELECT pubinsert AND pubupdate AND pubdelete AND pubtruncate FROM pg_publication WHERE pubname = $1", publication).Scan(&complete)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return refusef("the publication %s does not exist: create it for the tables of the cache", name)
	case err != nil:
		return fmt.Errorf("looking for the publication %s: %w", name, err)
	case !complete:
		return refusef("the publication does not publish all operations: ALTER PUBLICATION %s SET (publish = 'insert, update, delete, truncate')", name)
	}
	for _, table := range tables {
		var filtered bool // to_jsonb, because PostgreSQL 14 lacks the column
		err := tx.QueryRow(ctx, "SELECT to_jsonb(p) ->> 'rowfilter' IS NOT NULL FROM pg_publication_tables p WHERE pubname = $1 AND schemaname = $2 AND tablename = $3",
			publication, table.schema, table.name).Scan(&filtered)
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return refusef("the publication %s lacks a table: ALTER PUBLICATION %[1]s ADD TABLE %s; if the table has partitions, also SET (publish_via_partition_root)",
				name, table.quoted())
		case err != nil:
			return fmt.Errorf("looking for the tables of the publication %s: %w", name, err)
		case filtered:
			return refusef("the publication %s has a row filter for %s, and would leave out changes: publish the table without WHERE", name, table.quoted())
		}
	}
	return nil
}
