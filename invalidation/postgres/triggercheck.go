package postgres

import (
	"context"
	"log/slog"
	"strings"
)

// triggersSQL describes the triggers of the tables. Each partition has a copy of the trigger
// for rows, which can be disabled by itself.
//
// A trigger that was disabled and enabled again between two checks has a new xmin. So has one
// that TriggerSQL has replaced, which loses no change: then it has the xmin of its function.
const triggersSQL = withTables + `
SELECT i,
    coalesce(min(p.oid::regclass::text) FILTER (WHERE tgenabled IS NULL OR tgenabled NOT IN ('O', 'A')), ''),
    coalesce(sum(t.oid::bigint)::text, ''),
    coalesce((sum(t.xmin::text::bigint) FILTER (WHERE NOT t.xmin = f.xmin))::text, ''),
    coalesce(min(prosrc) FILTER (WHERE depth = 0), ''),
    coalesce(bool_or(tgenabled = 'O' OR NOT 'bytea_output=hex' = ANY (proconfig)), false),
    coalesce(bool_or(tgenabled = 'O' AND p.oid IN (SELECT srrelid FROM pg_subscription_rel)
        OR depth = 0 AND NOT 'bytea_output=hex' = ANY (proconfig) AND EXISTS (
            SELECT FROM pg_attribute JOIN pg_type y ON y.oid = atttypid
            WHERE attrelid = p.oid AND typoutput::text IN ('byteaout', 'interval_out', 'float4out', 'float8out')
                AND strpos(prosrc, 'OLD."' || replace(attname, '"', '""') || '"') > 0)), false)
FROM parts p JOIN (VALUES ('peercache'), ('peercache_truncate')) wanted (name) ON name = 'peercache' OR depth = 0
LEFT JOIN pg_trigger t ON tgrelid = p.oid AND tgname = name::name LEFT JOIN pg_proc f ON f.oid = tgfoid
WHERE relpersistence <> 't' GROUP BY i ORDER BY i`

// inspectTriggers adds the triggers to layouts. It refuses the tables whose triggers would not
// report every change.
func inspectTriggers(ctx context.Context, c *catalog, now, _ layouts) error {
	f := c.follower
	var (
		i                                    int
		lacking, reporting, switched, source string
		outdated, atRisk                     bool
	)
	if err := c.eachTable(ctx, triggersSQL, nil, []any{&i, &lacking, &reporting, &switched, &source, &outdated, &atRisk}, func() {
		name := f.names[i]
		switch {
		case lacking != "":
			now[i].refusef("the triggers of %s are missing or disabled: execute the statements of Table.TriggerSQL for %s", lacking, name.quoted())
		case strings.Contains(source, "'schema', '") && !strings.Contains(source, name.jsonPairs()):
			now[i].refusef("the triggers of %s report an earlier name of the table: execute the statements of Table.TriggerSQL", name.quoted())
		case atRisk:
			f.logOnce(slog.LevelWarn, "the triggers miss changes that a subscription applies, or the settings of a writer can change their keys: "+
				"execute the statements of Table.TriggerSQL again", name, "")
		case outdated:
			f.logOnce(slog.LevelInfo, "the triggers miss writers with session_replication_role = replica, or fail once a column is renamed: "+
				"execute the statements of Table.TriggerSQL again", name, "")
		}
		now[i].reporting, now[i].switched = reporting, switched
	}); err != nil {
		return err
	}
	for i, l := range now {
		if l.reporting == "" {
			now[i].refusef("the table %s does not exist: drop its Table, or create it and execute the statements of Table.TriggerSQL", f.names[i].quoted())
		}
	}
	return nil
}
