package pgtest

// PlantShadowsSQL fills the schema tenant with a function, operator, relation and type for each one
// in pg_catalog that an ordinary role can imitate, and with casts to those types. Using one raises an
// error. There are too many functions to imitate all quickly, so only those are left out that
// implement an operator or are not documented.
const PlantShadowsSQL = `DO $do$ DECLARE
 x record; body text := $b$ LANGUAGE plpgsql AS $$BEGIN RAISE 'shadow'; END$$ $b$;
BEGIN
 FOR x IN SELECT DISTINCT proname, oidvectortypes(proargtypes) AS args FROM pg_proc p WHERE pronamespace = 11 AND prorettype <> 'internal'::regtype
   AND NOT EXISTS (SELECT FROM pg_operator WHERE oprcode = p.oid) AND obj_description(oid, 'pg_proc') !~ '^(I/O|aggregate |hash|less-equal|convert .* to )'
   AND NOT proargtypes::oid[] && '{internal, cstring, unknown, "\"any\""}'::regtype[]::oid[]
  UNION VALUES ('unnest'::name, 'oid[]'), ('concat', 'int, text, numeric'), ('format', 'text, name, name, text, text') LOOP
  EXECUTE format('CREATE FUNCTION tenant.%I(%s) RETURNS bool', x.proname, x.args) || body;
 END LOOP;
 FOR x IN SELECT DISTINCT oprleft::regtype AS l, oprright::regtype AS r FROM pg_operator WHERE oprkind = 'b' AND oid < 16384 LOOP
  EXECUTE format('CREATE FUNCTION tenant.operate(%s, %s) RETURNS bool', x.l, x.r) || body;
 END LOOP;
 FOR x IN SELECT oprname, oprleft::regtype AS l, oprright::regtype AS r FROM pg_operator WHERE oprkind = 'b' AND oid < 16384 LOOP
  EXECUTE format('CREATE OPERATOR tenant.%s (FUNCTION = tenant.operate, LEFTARG = %s, RIGHTARG = %s)', x.oprname, x.l, x.r);
 END LOOP;
 FOR x IN SELECT relname FROM pg_class WHERE relnamespace = 11 AND relkind IN ('r', 'v') LOOP
  EXECUTE format('CREATE VIEW tenant.%I AS SELECT tenant.operate(1, 1)', x.relname);
 END LOOP;
 FOR x IN SELECT typname FROM pg_type WHERE typnamespace = 11 AND typtype = 'b' AND typcategory <> 'A' LOOP
  EXECUTE format('CREATE TYPE tenant.%I AS ENUM ()', x.typname);
  EXECUTE format('CREATE FUNCTION tenant.%I(name) RETURNS tenant.%I', 'cast to ' || x.typname, x.typname) || body;
  EXECUTE format('CREATE CAST (name AS tenant.%I) WITH FUNCTION tenant.%I(name) AS IMPLICIT', x.typname, 'cast to ' || x.typname);
 END LOOP;
END $do$`
