-- What a Catalog is built from: what, name, mark, detail, text. Read from
-- PostgreSQL 14 to 19 by any role; see Catalog in catalog.go. This is what its parts
-- have in common (parts.go).
WITH named AS (
  SELECT oid, nspname = 'pg_catalog' AS builtin
  FROM pg_catalog.pg_namespace
  WHERE nspname !~ '^pg_(temp|toast)'
), routine AS NOT MATERIALIZED (
  SELECT p.*, n.builtin AND p.oid < 16384 AS builtin, p.prolang IN (12, 13) AS compiled -- internal and c (pg_language.dat)
  FROM pg_catalog.pg_proc p
  JOIN named n ON n.oid = p.pronamespace
), made AS (
  SELECT a.aggfnoid, max(p.provolatile::text) AS mark,
         string_agg(pg_catalog.quote_ident(p.proname) || '()', ' ') FILTER (WHERE NOT p.compiled) AS text
  FROM pg_catalog.pg_aggregate a
  CROSS JOIN LATERAL unnest(ARRAY[a.aggtransfn, a.aggfinalfn, a.aggcombinefn, a.aggserialfn,
    a.aggdeserialfn, a.aggmtransfn, a.aggminvtransfn, a.aggmfinalfn]::oid[]) AS part
  JOIN routine p ON p.oid = part
  GROUP BY a.aggfnoid
), permanent AS NOT MATERIALIZED (
  SELECT c.*
  FROM pg_catalog.pg_class c
  JOIN named n ON n.oid = c.relnamespace
  WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.relpersistence <> 't'
), relation AS MATERIALIZED (
  SELECT oid, relname, relkind, relpersistence FROM permanent WHERE true -- or those that are asked for
), held AS MATERIALIZED (
  -- Somebody has them, or wants them, for himself alone. To write out an expression or
  -- a query that names them would wait for him: they are marked instead.
  SELECT r.oid FROM pg_catalog.pg_locks l JOIN permanent r ON r.oid = l.relation
  WHERE l.locktype = 'relation' AND l.mode = 'AccessExclusiveLock'
    AND l.database = (SELECT d.oid FROM pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database())
), dependent AS MATERIALIZED (
  SELECT d.classid, d.objid FROM pg_catalog.pg_depend d JOIN held h ON h.oid = d.refobjid
  WHERE d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass
), held_rule AS (
  SELECT objid AS oid FROM dependent WHERE classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass
), held_function AS (
  SELECT objid AS oid FROM dependent WHERE classid = 'pg_catalog.pg_proc'::pg_catalog.regclass
), counted AS (
  -- To write them may call nextval: by a default or an identity, a trigger or a
  -- rule, or because they are views or foreign. Most triggers of foreign keys only look.
  SELECT c.oid FROM relation c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid WHERE a.attidentity <> ''
  UNION SELECT c.oid FROM relation c JOIN pg_catalog.pg_attrdef d ON d.adrelid = c.oid
  WHERE CASE WHEN c.oid IN (SELECT oid FROM held) THEN true
    ELSE pg_catalog.pg_get_expr(d.adbin, d.adrelid) LIKE '%nextval(%' END OR EXISTS ( -- or by a function that is not built in
    SELECT FROM pg_catalog.pg_depend f
    WHERE f.classid = 'pg_catalog.pg_attrdef'::regclass AND f.objid = d.oid AND f.refclassid = 'pg_catalog.pg_proc'::regclass)
  UNION SELECT c.oid FROM relation c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid
  JOIN pg_catalog.pg_type t ON t.oid = a.atttypid
  WHERE t.typtype = 'd' AND t.typdefault LIKE '%(%'
  UNION SELECT c.oid FROM relation c JOIN pg_catalog.pg_trigger t ON t.tgrelid = c.oid
  JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid
  WHERE NOT (tgisinternal AND p.proname IN ('RI_FKey_check_ins', 'RI_FKey_check_upd', 'RI_FKey_noaction_del',
    'RI_FKey_noaction_upd', 'RI_FKey_restrict_del', 'RI_FKey_restrict_upd'))
  UNION SELECT c.oid FROM relation c JOIN pg_catalog.pg_rewrite r ON r.ev_class = c.oid
  UNION SELECT oid FROM relation WHERE relkind = 'f'
)
