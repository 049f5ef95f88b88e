-- Functions and procedures. An aggregate is always marked immutable, so its component functions
-- are checked instead. Argument defaults count as part of the source. A function with one argument
-- can be called like a column, and like a table's column if that argument is a composite or pseudo type,
-- or if a row has an implicit cast to it. For a variadic argument, its elements count.
SELECT 'function' AS what, p.proname::text AS name, coalesce(made.mark, p.provolatile::text) AS mark,
       CASE WHEN p.builtin THEN 'b' ELSE '' END
       || CASE WHEN p.pronargs = 0 OR p.pronargs - p.pronargdefaults > 1 THEN '' -- a join would read two types for each table
            WHEN (SELECT t.typtype IN ('c', 'd', 'p') OR t.oid IN (SELECT oid FROM cast_from_row) FROM pg_catalog.pg_type t
                  WHERE t.oid = CASE WHEN p.pronargs = 1 AND p.provariadic <> 0 THEN p.provariadic ELSE p.proargtypes[0] END) THEN 'd'
            WHEN NOT p.builtin OR p.provolatile <> 'i' THEN 'u' ELSE '' END
       || CASE WHEN p.compiled AND NOT p.builtin AND p.provolatile = 'v' AND p.oid NOT IN (SELECT oid FROM member)
            AND 'pg_catalog.internal'::pg_catalog.regtype <> ALL (p.proargtypes) -- otherwise SQL cannot call the function
            AND p.prorettype <> ALL ('{trigger, event_trigger, language_handler, fdw_handler}'::pg_catalog.regtype[])
          THEN 'c' ELSE '' END
       || CASE WHEN p.computes THEN 'x' ELSE '' END
       || CASE WHEN p.renames_builtin THEN 'p' ELSE '' END
       || CASE WHEN p.compiled OR p.builtin THEN '' ELSE 'q' END
       || CASE WHEN p.oid IN (SELECT oid FROM held_code) THEN 'h' ELSE '' END
       || CASE WHEN p.oid IN (SELECT oid FROM large_code) THEN 'l' ELSE '' END
       || CASE WHEN p.compiled OR p.prolang IN (SELECT oid FROM pg_catalog.pg_language WHERE lanname IN ('sql', 'plpgsql'))
          THEN '' ELSE 'o' END
       || CASE WHEN p.oid < 16384 AND NOT p.builtin THEN 's' ELSE '' END
       || CASE WHEN p.prosecdef THEN 'e' ELSE '' END || p.scope AS detail,
       CASE WHEN p.builtin OR p.oid IN (SELECT oid FROM large_code) THEN '' ELSE
         CASE WHEN p.compiled OR p.prokind = 'a' THEN '' ELSE p.prosrc END
         || ' ' || CASE WHEN p.oid IN (SELECT oid FROM held_code) THEN coalesce(h.text, '')
                   ELSE coalesce(pg_catalog.pg_get_function_sqlbody(p.oid), '') || ' ' || coalesce(pg_catalog.pg_get_expr(p.proargdefaults, 0), '') END
         || ' ' || coalesce(made.text, '') END AS text
FROM routine p
LEFT JOIN made ON made.aggfnoid = p.oid
LEFT JOIN held_use h ON h.what = 'code' AND h.oid = p.oid
WHERE p.oid NOT IN (SELECT oid FROM topology_overload)
UNION ALL
-- Keywords that look like function calls and cannot name a function on this server.
SELECT 'keyword', word, '', '', '' FROM pg_catalog.pg_get_keywords() WHERE catcode = 'C'
UNION ALL
SELECT 'private', nspname::text, '', scope, '' FROM named WHERE scope <> ''
UNION ALL
SELECT 'language', lanname::text, '', '', '' FROM pg_catalog.pg_language WHERE lanispl AND lanname <> 'plpgsql'
UNION ALL
SELECT 'converted', pg_catalog.getdatabaseencoding()::text, '', '', '' WHERE pg_catalog.getdatabaseencoding() LIKE ANY (ARRAY['EUC%', 'MULE%'])
-- CHECK constraints of domains.
UNION ALL
SELECT 'domain', t.typname::text,
       CASE WHEN c.oid IN (SELECT oid FROM large_code) THEN 'large' WHEN c.oid IN (SELECT oid FROM held_code) THEN 'held' ELSE '' END, n.scope,
       CASE WHEN c.oid IN (SELECT oid FROM large_code) THEN '' WHEN c.oid IN (SELECT oid FROM held_code) THEN coalesce(h.text, '')
       ELSE 'SELECT ' || pg_catalog.pg_get_expr(c.conbin, 0) END
FROM pg_catalog.pg_constraint c
LEFT JOIN held_use h ON h.what = 'code' AND h.oid = c.oid
JOIN pg_catalog.pg_type t ON t.oid = c.contypid
JOIN named n ON n.oid = t.typnamespace
WHERE c.contypid > 0 AND c.contype = 'c' AND NOT n.builtin
-- Defaults of domains.
UNION ALL
SELECT 'domain', t.typname::text, CASE WHEN pg_catalog.octet_length(t.typdefault) > (max_source) THEN 'large' ELSE '' END, n.scope,
       CASE WHEN pg_catalog.octet_length(t.typdefault) > (max_source) THEN '' ELSE 'SELECT ' || t.typdefault END
FROM pg_catalog.pg_type t
JOIN named n ON n.oid = t.typnamespace
JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_type'::pg_catalog.regclass AND d.objid = t.oid
  AND d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refobjid NOT IN (t.typoutput, t.typsend, t.typanalyze)
WHERE t.typtype = 'd' AND t.typdefault IS NOT NULL
-- Event triggers, which run on DDL.
UNION ALL
SELECT 'fires', '', '', '', p.oid::pg_catalog.regproc::text || '()'
FROM pg_catalog.pg_event_trigger t JOIN pg_catalog.pg_proc p ON p.oid = t.evtfoid
WHERE t.evtenabled <> 'D'
