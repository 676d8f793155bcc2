-- Table{Name: "accounts"}.TriggerSQL("id") of v0.2.0. Databases have these triggers: do not change this file.
CREATE OR REPLACE FUNCTION "public"."peercache_accounts"() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog
SET datestyle = 'ISO'
SET timezone = 'UTC'
SET intervalstyle = 'postgres'
SET bytea_output = 'hex'
SET extra_float_digits = 1
AS $peercache$
DECLARE
    any_row CONSTANT text := json_build_object('schema', 'public', 'table', 'accounts');
    old_row text;
    new_row text;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        PERFORM pg_notify('peercache', any_row);
        RETURN NULL;
    END IF;
    BEGIN
        IF TG_OP <> 'INSERT' THEN -- an entry may depend on the row as it was
            old_row := json_build_object('schema', 'public', 'table', 'accounts', 'row', json_build_object('id', format('%s', OLD."id")));
        END IF;
        IF TG_OP <> 'DELETE' THEN -- also for a new row: "not found" may be cached
            new_row := json_build_object('schema', 'public', 'table', 'accounts', 'row', json_build_object('id', format('%s', NEW."id")));
        END IF;
    EXCEPTION WHEN undefined_column OR datatype_mismatch THEN -- a column was altered, which must not fail the write
        new_row := json_build_object('schema', 'public', 'table', 'accounts', 'row', json_build_object());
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
CREATE OR REPLACE TRIGGER peercache AFTER INSERT OR UPDATE OR DELETE ON "public"."accounts"
    FOR EACH ROW EXECUTE FUNCTION "public"."peercache_accounts"();
CREATE OR REPLACE TRIGGER peercache_truncate AFTER TRUNCATE ON "public"."accounts"
    FOR EACH STATEMENT EXECUTE FUNCTION "public"."peercache_accounts"();
ALTER TABLE "public"."accounts" ENABLE ALWAYS TRIGGER peercache, ENABLE ALWAYS TRIGGER peercache_truncate;
