-- Table{Name: "accounts"}.TriggerSQL("id") of v0.1.0. Databases have these triggers: do not change this file.
CREATE OR REPLACE FUNCTION "public"."peercache_accounts"() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog SET datestyle = 'ISO' SET timezone = 'UTC' AS $peercache$
DECLARE
    any_row CONSTANT text := json_build_object('schema', 'public', 'table', 'accounts');
    message text;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        PERFORM pg_notify('peercache', any_row);
        RETURN NULL;
    END IF;
    IF TG_OP <> 'INSERT' THEN -- an entry may depend on the row as it was
        message := json_build_object('schema', 'public', 'table', 'accounts', 'row', json_build_object('id', format('%s', OLD."id")));
        PERFORM pg_notify('peercache', CASE WHEN octet_length(message) < 8000 THEN message ELSE any_row END);
    END IF;
    IF TG_OP <> 'DELETE' THEN -- also for a new row: "not found" may be cached
        message := json_build_object('schema', 'public', 'table', 'accounts', 'row', json_build_object('id', format('%s', NEW."id")));
        PERFORM pg_notify('peercache', CASE WHEN octet_length(message) < 8000 THEN message ELSE any_row END);
    END IF;
    RETURN NULL; -- PostgreSQL ignores the result of an AFTER trigger
END
$peercache$;
CREATE OR REPLACE TRIGGER peercache AFTER INSERT OR UPDATE OR DELETE ON "public"."accounts"
    FOR EACH ROW EXECUTE FUNCTION "public"."peercache_accounts"();
CREATE OR REPLACE TRIGGER peercache_truncate AFTER TRUNCATE ON "public"."accounts"
    FOR EACH STATEMENT EXECUTE FUNCTION "public"."peercache_accounts"();
