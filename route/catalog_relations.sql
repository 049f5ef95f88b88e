-- Relations. Three kinds must be read on the leader. On a follower, a sequence is up to 32 values
-- ahead, an unlogged table cannot be read, and a foreign table's file or localhost server is
-- a different one.
SELECT 'relation', relname::text,
       CASE WHEN relkind = 'S' THEN 'sequence' WHEN relkind = 'f' THEN 'foreign'
            WHEN relpersistence = 'u' THEN 'unlogged' ELSE '' END,
       CASE WHEN oid IN (SELECT oid FROM counted) THEN 'n' ELSE '' END, ''
FROM relation
UNION ALL
SELECT 'inherits', child.relname::text, '', parent.relname::text, ''
FROM relation parent
JOIN pg_catalog.pg_inherits i ON i.inhparent = parent.oid
JOIN permanent child ON child.oid = i.inhrelid
-- Queries that run when a relation is read.
UNION ALL
SELECT 'view', c.relname::text, coalesce(r.mark, ''), c.scope,
       CASE WHEN r.oid IS NULL THEN coalesce(pg_catalog.pg_get_viewdef(c.oid), '') ELSE '' END
FROM relation c
LEFT JOIN (SELECT DISTINCT ev_class AS oid, mark FROM unprinted_rule) r ON r.oid = c.oid
WHERE c.relkind = 'v' -- all views
UNION ALL
SELECT 'policy', relname::text, coalesce(h.mark, ''), c.scope,
       CASE WHEN h.oid IS NULL THEN 'SELECT ' || pg_catalog.pg_get_expr(p.polqual, p.polrelid) ELSE '' END
FROM pg_catalog.pg_policy p JOIN relation c ON c.oid = p.polrelid LEFT JOIN unprinted h ON h.oid = p.polrelid
WHERE p.polcmd IN ('r', '*') AND p.polqual IS NOT NULL
-- Functions that the planner runs. See plannerCalls in tables.go, which is substituted here.
UNION ALL
SELECT DISTINCT 'plans', c.relname::text, '', p.proname::text, ''
FROM (planner_calls) e JOIN relation c ON c.oid = e.relid JOIN pg_catalog.pg_proc p ON p.oid = e.function
-- Code that runs when a relation is written: triggers, rules, defaults and CHECK constraints.
-- Foreign keys and views propagate such writes to other relations.
UNION ALL
SELECT 'fires', c.relname::text, '', c.scope, p.oid::pg_catalog.regproc::text || '()'
FROM pg_catalog.pg_trigger t
JOIN relation c ON c.oid = t.tgrelid
JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid
WHERE NOT t.tgisinternal AND t.tgenabled <> 'D'
UNION ALL
SELECT 'fires', c.relname::text, coalesce(h.mark, ''), c.scope,
       CASE WHEN h.oid IS NULL THEN pg_catalog.pg_get_ruledef(r.oid) ELSE '' END
FROM pg_catalog.pg_rewrite r JOIN relation c ON c.oid = r.ev_class LEFT JOIN unprinted_rule h ON h.oid = r.oid
WHERE r.ev_type <> '1'
UNION ALL
SELECT 'fires', c.relname::text, coalesce(h.mark, ''), c.scope,
       CASE WHEN h.oid IS NULL THEN coalesce(pg_catalog.pg_get_expr(d.adbin, d.adrelid), '') ELSE '' END
FROM pg_catalog.pg_attrdef d JOIN relation c ON c.oid = d.adrelid LEFT JOIN unprinted h ON h.oid = d.adrelid
UNION ALL
SELECT 'fires', c.relname::text, coalesce(h.mark, ''), c.scope,
       CASE WHEN h.oid IS NULL THEN coalesce(pg_catalog.pg_get_expr(k.conbin, k.conrelid), '') ELSE '' END
FROM pg_catalog.pg_constraint k JOIN relation c ON c.oid = k.conrelid LEFT JOIN unprinted h ON h.oid = k.conrelid
WHERE k.contype = 'c'
-- The policies that apply to writes.
UNION ALL
SELECT 'fires', c.relname::text, coalesce(h.mark, ''), c.scope,
       CASE WHEN h.oid IS NULL THEN pg_catalog.concat_ws(' ', pg_catalog.pg_get_expr(p.polqual, p.polrelid),
         pg_catalog.pg_get_expr(p.polwithcheck, p.polrelid)) ELSE '' END
FROM pg_catalog.pg_policy p JOIN relation c ON c.oid = p.polrelid LEFT JOIN unprinted h ON h.oid = p.polrelid
WHERE p.polcmd <> 'r'
-- Functions in index expressions and predicates, partition keys and WHEN conditions of triggers.
UNION ALL
SELECT DISTINCT 'fires', c.relname::text, '', c.scope, p.oid::pg_catalog.regproc::text || '()'
FROM (SELECT indrelid AS relid, 'pg_catalog.pg_class'::pg_catalog.regclass AS classid, indexrelid AS objid
      FROM pg_catalog.pg_index WHERE indexprs IS NOT NULL OR indpred IS NOT NULL
      UNION ALL
      SELECT partrelid, 'pg_catalog.pg_class'::pg_catalog.regclass, partrelid FROM pg_catalog.pg_partitioned_table
      UNION ALL
      SELECT tgrelid, 'pg_catalog.pg_trigger'::pg_catalog.regclass, oid FROM pg_catalog.pg_trigger WHERE tgqual IS NOT NULL) e
JOIN relation c ON c.oid = e.relid
JOIN pg_catalog.pg_depend d ON d.classid = e.classid AND d.objid = e.objid
JOIN pg_catalog.pg_proc p ON p.oid = CASE d.refclassid WHEN 'pg_catalog.pg_proc'::pg_catalog.regclass THEN d.refobjid
  WHEN 'pg_catalog.pg_operator'::pg_catalog.regclass THEN (SELECT o.oprcode::pg_catalog.oid FROM pg_catalog.pg_operator o WHERE o.oid = d.refobjid) END
UNION ALL
SELECT DISTINCT 'cascades', child.relname::text, '', parent.relname::text, ''
FROM relation parent
JOIN pg_catalog.pg_trigger t ON t.tgrelid = parent.oid -- there is no index by confrelid
JOIN pg_catalog.pg_constraint k ON k.oid = t.tgconstraint AND k.confrelid = parent.oid
JOIN permanent child ON child.oid = k.conrelid
WHERE k.contype = 'f' AND (k.confdeltype IN ('c', 'n', 'd') OR k.confupdtype IN ('c', 'n', 'd'))
-- Children and referencing tables in private schemas, which statements on other relations reach.
UNION ALL
SELECT DISTINCT 'exposes', child.scope, '', parent.scope, ''
FROM relation parent
JOIN pg_catalog.pg_inherits i ON i.inhparent = parent.oid
JOIN permanent child ON child.oid = i.inhrelid
WHERE child.scope NOT IN ('', parent.scope)
UNION ALL
SELECT DISTINCT 'exposes', child.scope, '', parent.scope, ''
FROM relation parent
JOIN pg_catalog.pg_trigger t ON t.tgrelid = parent.oid
JOIN pg_catalog.pg_constraint k ON k.oid = t.tgconstraint AND k.confrelid = parent.oid
JOIN permanent child ON child.oid = k.conrelid
WHERE (k.confdeltype IN ('c', 'n', 'd') OR k.confupdtype IN ('c', 'n', 'd')) AND child.scope NOT IN ('', parent.scope)
-- What the definitions that are marked 'held' above use.
UNION ALL
SELECT h.what, c.relname::text, '', c.scope, h.text FROM held_use h JOIN relation c ON c.oid = h.oid WHERE h.what <> 'code' AND h.text IS NOT NULL
UNION ALL
SELECT DISTINCT 'held', '', '', '', '' FROM held
