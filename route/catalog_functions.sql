-- Functions and procedures. An aggregate is marked immutable whatever it is
-- made of, so its parts count, as do the defaults of arguments. A function with
-- one argument of a composite or pseudo type can be called like a column.
SELECT 'function' AS what, p.proname::text AS name, coalesce(made.mark, p.provolatile::text) AS mark,
       CASE WHEN p.builtin THEN 'b' ELSE '' END
       || CASE WHEN p.pronargs - p.pronargdefaults <= 1 -- a join would read two types for each table
            AND (SELECT t.typtype IN ('c', 'd', 'p') FROM pg_catalog.pg_type t WHERE t.oid = p.proargtypes[0])
          THEN 'd' ELSE '' END
       || CASE WHEN p.compiled AND NOT p.builtin AND p.provolatile = 'v' AND x.extname IS NULL
          THEN 'c' ELSE '' END
       || CASE WHEN p.oid IN (SELECT oid FROM held_function) THEN 'h' ELSE '' END
       || CASE WHEN p.compiled OR p.prolang IN (SELECT oid FROM pg_catalog.pg_language WHERE lanname IN ('sql', 'plpgsql'))
          THEN '' ELSE 'o' END
       || CASE WHEN p.oid < 16384 AND NOT p.builtin THEN 's' ELSE '' END AS detail,
       CASE WHEN p.builtin THEN '' ELSE
         CASE WHEN p.compiled OR p.prokind = 'a' THEN '' ELSE p.prosrc END
         || ' ' || CASE WHEN p.oid IN (SELECT oid FROM held_function) THEN ''
                   ELSE coalesce(pg_catalog.pg_get_function_sqlbody(p.oid), '') END
         || ' ' || coalesce(pg_catalog.pg_get_expr(p.proargdefaults, 0), '')
         || ' ' || coalesce(made.text, '') END AS text
FROM routine p
LEFT JOIN made ON made.aggfnoid = p.oid
-- Those of contrib whose functions in C keep nothing, or of which we know what.
LEFT JOIN pg_catalog.pg_depend m ON m.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND m.objid = p.oid
  AND m.deptype = 'e'
LEFT JOIN pg_catalog.pg_extension x ON x.oid = m.refobjid AND x.extname IN ('adminpack', 'amcheck', 'autoinc',
  'dblink', 'file_fdw', 'insert_username', 'lo', 'moddatetime', 'pageinspect', 'pg_buffercache', 'pg_freespacemap',
  'pg_prewarm', 'pg_stat_statements', 'pg_surgery', 'pg_trgm', 'pg_visibility', 'pg_walinspect', 'pgcrypto',
  'pgrowlocks', 'pgstattuple', 'postgres_fdw', 'sslinfo', 'tablefunc', 'tcn', 'uuid-ossp', 'xml2')
UNION ALL
-- Words of the grammar that look like functions and cannot name one here.
SELECT 'keyword', word, '', '', '' FROM pg_catalog.pg_get_keywords() WHERE catcode = 'C'
-- Checks of domains.
UNION ALL
SELECT 'domain', t.typname::text, '', '', 'SELECT ' || pg_catalog.pg_get_expr(c.conbin, 0)
FROM pg_catalog.pg_constraint c
JOIN pg_catalog.pg_type t ON t.oid = c.contypid
JOIN named n ON n.oid = t.typnamespace
WHERE c.contypid > 0 AND c.contype = 'c' AND NOT n.builtin
-- Defaults of domains.
UNION ALL
SELECT 'domain', t.typname::text, '', '', 'SELECT ' || t.typdefault
FROM pg_catalog.pg_type t
JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_type'::pg_catalog.regclass AND d.objid = t.oid
  AND d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refobjid NOT IN (t.typoutput, t.typsend, t.typanalyze)
WHERE t.typtype = 'd' AND t.typdefault IS NOT NULL
-- What runs when definitions change.
UNION ALL
SELECT 'fires', '', '', '', pg_catalog.quote_ident(p.proname) || '()'
FROM pg_catalog.pg_event_trigger t JOIN pg_catalog.pg_proc p ON p.oid = t.evtfoid
WHERE t.evtenabled <> 'D'
-- Operators. Those in the grammar itself (IN, LIKE, BETWEEN ...) and those that
-- sort, group and compare are used without being written.
UNION ALL
SELECT DISTINCT 'operator', o.oprname::text, p.provolatile::text,
       CASE WHEN p.compiled AND (p.builtin OR p.provolatile <> 's') THEN '' ELSE p.proname::text END,
       CASE WHEN o.oprname IN ('=', '<>', '<', '<=', '>', '>=', '~~', '!~~', '~~*', '!~~*', '~', '!~')
            THEN 'grammar'
            WHEN NOT p.compiled AND a.amopopr IS NOT NULL THEN 'index' ELSE '' END
FROM pg_catalog.pg_operator o
JOIN routine p ON p.oid = o.oprcode
LEFT JOIN pg_catalog.pg_amop a ON a.amopopr = o.oid
UNION ALL
SELECT DISTINCT 'support', p.proname::text, '', '', ''
FROM pg_catalog.pg_amproc a JOIN routine p ON p.oid = a.amproc
WHERE NOT p.compiled
-- Types: their names, conversions by name, and what is made of what.
UNION ALL
SELECT DISTINCT 'type', t.typname::text, '', CASE WHEN n.builtin THEN 'b'
       WHEN t.typtype = 'b' AND (SELECT p.prolang = 13 FROM pg_catalog.pg_proc p WHERE p.oid = t.typinput) THEN 'l' ELSE '' END, ''
FROM pg_catalog.pg_type t JOIN named n ON n.oid = t.typnamespace
WHERE t.typtype <> 'c' AND t.typcategory <> 'A'
UNION ALL
SELECT 'cast', t.typname::text, p.provolatile::text,
       CASE WHEN p.compiled AND (p.builtin OR p.provolatile <> 's') THEN '' ELSE p.proname::text END, c.castcontext::text
FROM pg_catalog.pg_cast c
JOIN routine p ON p.oid = c.castfunc
JOIN pg_catalog.pg_type t ON t.oid = c.casttarget
WHERE NOT p.builtin
