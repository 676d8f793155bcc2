package postgres

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// maxName is the longest name in PostgreSQL, which cuts longer ones.
const maxName = 63

// TriggerSQL returns the statements that make a table notify a Follower of
// [Notifications]. They create a function and two triggers named peercache and
// peercache_truncate, or replace them. Of the Table, only Schema and Name are
// used.
//
// columns must name every column that [Table].Keys and Prefixes read. They are sent in
// the notification, which has less than 8000 bytes. If they do not fit, the
// notification says only that the table has changed, and the caches that depend on it
// are cleared.
//
// If one of the columns is renamed or dropped, writes still succeed. Each write then
// clears the caches, with a warning, until the statements are executed with the new
// columns.
//
// To ignore the updates of a column such as last_seen, replace "OR UPDATE" in the statements by
// "OR UPDATE OF" and all columns that cached values depend on. An UPDATE that sets none of those
// columns is not reported then, even if a BEFORE trigger changes one. PostgreSQL also refuses to
// drop a listed column or to change its type, until you execute the unedited statements again.
//
// The owner of the table executes the statements. They have no parameters, so they can
// be part of a migration.
func (t Table) TriggerSQL(columns ...string) string {
	t = t.withDefaults()
	function := "peercache_" + t.Name
	if len(function) > maxName { // two long names must not be cut to the same one
		function = fmt.Sprintf("peercache_%x", sha256.Sum256([]byte(t.Name)))[:maxName]
	}
	row := func(row string) string {
		pairs := make([]string, len(columns))
		for i, c := range columns {
			pairs[i] = fmt.Sprintf("%s, format('%%s', %s.%s)", literal(c), row, pgx.Identifier{c}.Sanitize())
		}
		return strings.Join(pairs, ", ")
	}
	return strings.NewReplacer(
		"{function}", pgx.Identifier{t.Schema, function}.Sanitize(),
		"{table}", t.name(),
		"{names}", tableName{t.Schema, t.Name}.jsonPairs(),
		"{formats}", strings.ReplaceAll(formats, "; ", "\n"),
		"{old}", row("OLD"),
		"{new}", row("NEW"),
	).Replace(triggerSQL)
}

// jsonPairs returns the arguments of json_build_object that name a table in a notification.
func (t tableName) jsonPairs() string {
	return fmt.Sprintf("'schema', %s, 'table', %s", literal(t.schema), literal(t.name))
}

// literal returns text as a string constant of SQL.
func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

// triggerSQL creates the function and its triggers.
//
// PostgreSQL sends the notifications when the transaction commits, and never if it
// does not. It sends only one for a row that changed several times in one
// transaction, and one for an update that changes no column of the notification.
//
// The function names the table, because TG_TABLE_NAME would be the partition of a
// partitioned table. format gives the text that logical replication sends, too. So
// do the settings, which the writing session may have changed.
//
// Without ENABLE ALWAYS, the triggers would miss the changes of subscriptions, and of tools
// that set session_replication_role to skip foreign keys.
const triggerSQL = `CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog
{formats}
AS $peercache$
DECLARE
    any_row CONSTANT text := json_build_object({names});
    old_row text;
    new_row text;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        PERFORM pg_notify('peercache', any_row);
        RETURN NULL;
    END IF;
    BEGIN
        IF TG_OP <> 'INSERT' THEN -- an entry may depend on the row as it was
            old_row := json_build_object({names}, 'row', json_build_object({old}));
        END IF;
        IF TG_OP <> 'DELETE' THEN -- also for a new row: "not found" may be cached
            new_row := json_build_object({names}, 'row', json_build_object({new}));
        END IF;
    EXCEPTION WHEN undefined_column OR datatype_mismatch THEN -- a column was altered, which must not fail the write
        new_row := json_build_object({names}, 'row', json_build_object());
    END;
    IF old_row IS NOT NULL THEN
        PERFORM pg_notify('peercache', CASE WHEN octet_length(old_row) < 8000 THEN old_row ELSE any_row END);
    END IF;
    IF new_row IS NOT NULL THEN
        PERFORM pg_notify('peercache', CASE WHEN octet_length(new_row) < 8000 THEN new_row ELSE any_row END);
    END IF;
    RETURN NULL; -- PostgreSQL ignores the result of an AFTER trigger
END
$peercache$;
CREATE OR REPLACE TRIGGER peercache AFTER INSERT OR UPDATE OR DELETE ON {table}
    FOR EACH ROW EXECUTE FUNCTION {function}();
CREATE OR REPLACE TRIGGER peercache_truncate AFTER TRUNCATE ON {table}
    FOR EACH STATEMENT EXECUTE FUNCTION {function}();
ALTER TABLE {table} ENABLE ALWAYS TRIGGER peercache, ENABLE ALWAYS TRIGGER peercache_truncate;
`
