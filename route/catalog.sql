-- The common table expressions that all catalog queries share (catalog_query.go). The queries
-- return the rows that a Catalog is built from, with the columns what, name, mark, detail and
-- text. Any role can run them on PostgreSQL 14 to 19. See Catalog in catalog.go.
WITH RECURSIVE named AS MATERIALIZED (
  SELECT oid, nspname, nspname = 'pg_catalog' AS builtin,
         CASE WHEN pg_catalog.has_schema_privilege('public', oid, 'USAGE') THEN '' ELSE oid::text END AS scope -- see scope.go
  FROM pg_catalog.pg_namespace
  WHERE nspname !~ '^pg_(temp|toast)'
), member AS MATERIALIZED (
  -- The functions of well-known extensions, whose C code keeps no state for the client (or state
  -- that effect.go lists). The IMMUTABLE functions of the first group, in any language, read no tables
  -- but the extension's own, except those of extensionFunctionReadsTables in footprint.go.
  SELECT d.objid AS oid, x.extname, known.computes
  FROM (SELECT pg_catalog.unnest('{address_standardizer, bloom, btree_gin, btree_gist, citext, cube, earthdistance, fuzzystrmatch,
          hstore, intagg, intarray, isn, ltree, pg_trgm, pgcrypto, postgis, postgis_raster, postgis_sfcgal, seg, tsm_system_rows,
          tsm_system_time, unaccent, uuid-ossp, vector}'::pg_catalog.name[]), true
        UNION ALL
        SELECT pg_catalog.unnest('{adminpack, amcheck, autoinc, dblink, file_fdw, insert_username, lo, moddatetime, pageinspect,
          pg_buffercache, pg_cron, pg_freespacemap, pg_partman, pg_prewarm, pg_repack, pg_stat_statements, pg_surgery, pg_visibility,
          pg_walinspect, pgrowlocks, pgstattuple, postgis_topology, postgres_fdw, refint, sslinfo, tablefunc, tcn, xml2}'::pg_catalog.name[]), false
  ) AS known(extname, computes)
  JOIN pg_catalog.pg_extension x ON x.extname = known.extname
  JOIN pg_catalog.pg_depend d ON d.refclassid = 'pg_catalog.pg_extension'::pg_catalog.regclass AND d.refobjid = x.oid
    AND d.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.deptype = 'e'
), routine AS NOT MATERIALIZED (
  SELECT p.*, n.scope, n.builtin AND p.oid < 16384 AS builtin, p.prolang IN (12, 13) AS compiled, -- internal and c (pg_language.dat)
         p.oid IN (SELECT oid FROM member WHERE computes) AS computes,
         -- also true for an aggregate, whose source is aggregate_dummy
         p.oid >= 16384 AND p.prolang = 12 AND p.prosrc IN (
           SELECT prosrc FROM pg_catalog.pg_proc WHERE oid < 16384 AND prolang = 12 AND provolatile = 'i') AS renames_builtin
  FROM pg_catalog.pg_proc p
  JOIN named n ON n.oid = p.pronamespace
), topology_overload AS MATERIALIZED (
  -- postgis_topology overloads geometry(), ST_SRID and others for its type topogeometry. They are
  -- left out: the cast of that type keeps every statement that uses it on the leader.
  SELECT p.oid FROM member m JOIN pg_catalog.pg_proc p ON p.oid = m.oid
  WHERE m.extname = 'postgis_topology' AND (SELECT t.typname = 'topogeometry' FROM pg_catalog.pg_type t WHERE t.oid = p.proargtypes[0])
    AND EXISTS (SELECT FROM pg_catalog.pg_proc q WHERE q.proname = p.proname AND q.oid IN (SELECT oid FROM member WHERE extname = 'postgis'))
), callee AS NOT MATERIALIZED (
  -- The function of a cast, an operator or an operator class. It has no name if it is trusted like a built-in one.
  SELECT oid, compiled, provolatile::text AS mark,
         CASE WHEN provolatile = 'i' AND (builtin OR renames_builtin OR computes) OR provolatile = 's' AND compiled AND computes
              THEN '' ELSE proname::text END AS function
  FROM routine
), closed_type AS MATERIALIZED (
  -- Operand types to which PostgreSQL never implicitly converts a value of another named type.
  SELECT t.oid, t.typtype, t.typcategory FROM pg_catalog.pg_type t
  WHERE t.oid IN (SELECT pg_catalog.unnest(ARRAY[oprleft, oprright]) FROM pg_catalog.pg_operator WHERE oid >= 16384
                  UNION SELECT amproclefttype FROM pg_catalog.pg_amproc WHERE oid >= 16384)
    AND t.oid >= 16384 AND t.typtype <> 'd' AND t.typcategory <> 'A' AND NOT t.typispreferred
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_cast c WHERE c.casttarget = t.oid AND c.castsource <> t.oid AND c.castcontext = 'i')
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_class c WHERE c.oid = t.typrelid AND c.relhassubclass)
), any_operator AS MATERIALIZED (
  -- by_operand: the operator is chosen only if an operand already has its closed type. Untyped
  -- literals and ROW() convert to any type, so a built-in operator must take precedence for those,
  -- or make them ambiguous ("Type Conversion" in the manual).
  -- An IMMUTABLE C function that an index uses for searching cannot depend on a table.
  SELECT o.oprname, o.oprleft, o.oprright, o.oprresult, p.mark,
         CASE WHEN o.oid < 16384 OR p.function = '' THEN ''
              WHEN p.compiled AND p.mark = 'i' AND EXISTS (SELECT FROM pg_catalog.pg_amop a WHERE a.amopopr IN (o.oid, o.oprnegate)) THEN ''
              ELSE p.function END AS function,
         p.function <> '' AND NOT p.compiled AND EXISTS (SELECT FROM pg_catalog.pg_amop a WHERE a.amopopr = o.oid) AS sorts,
         CASE WHEN l.oid IS NULL AND r.oid IS NULL THEN false ELSE EXISTS (
           SELECT FROM pg_catalog.pg_operator b
           WHERE b.oprname = o.oprname AND b.oid < 16384 AND b.oprleft = b.oprright AND CASE
             WHEN l.typtype = 'c' OR r.typtype = 'c' THEN l.oid = r.oid AND b.oprleft = 'pg_catalog.record'::pg_catalog.regtype
             WHEN (l.typcategory = 'S' OR r.typcategory = 'S') AND b.oprleft <> 'pg_catalog.text'::pg_catalog.regtype THEN false
             ELSE (l.oid IS NOT NULL OR o.oprleft = b.oprleft) AND (r.oid IS NOT NULL OR o.oprright = b.oprright) END
         ) END AS by_operand
  FROM pg_catalog.pg_operator o
  JOIN callee p ON p.oid = o.oprcode
  LEFT JOIN closed_type l ON l.oid = o.oprleft
  LEFT JOIN closed_type r ON r.oid = o.oprright
), user_cast AS MATERIALIZED (
  SELECT c.*, p.mark, p.function, c.castsource >= 16384 AND (c.castcontext <> 'e' OR c.casttarget < 16384) AS by_source
  FROM pg_catalog.pg_cast c JOIN callee p ON p.oid = c.castfunc WHERE c.oid >= 16384 AND p.function <> ''
), cast_from_row AS MATERIALIZED (
  SELECT c.casttarget AS oid FROM pg_catalog.pg_cast c
  WHERE c.oid >= 16384 AND c.castcontext = 'i' AND (SELECT t.typtype = 'c' FROM pg_catalog.pg_type t WHERE t.oid = c.castsource)
), user_support AS MATERIALIZED (
  SELECT a.amproclefttype, p.mark, p.function
  FROM pg_catalog.pg_amproc a JOIN callee p ON p.oid = a.amproc WHERE a.oid >= 16384 AND NOT p.compiled AND p.function <> ''
), unreviewed_type AS MATERIALIZED (
  -- Base types whose input and output functions are unknown C code, which may read tables.
  SELECT t.oid, t.typname FROM pg_catalog.pg_type t
  WHERE t.oid IN (SELECT p.prorettype FROM routine p WHERE p.oid >= 16384 AND p.prolang = 13 AND p.oid NOT IN (SELECT oid FROM member))
    AND t.oid >= 16384 AND t.typtype = 'b' AND t.typinput::pg_catalog.oid >= 16384 AND t.typinput NOT IN (SELECT oid FROM member)
), range_with_code AS MATERIALIZED (
  -- The planner calls a range type's subtype_diff function for its estimates.
  SELECT r.rngtypid, p.function FROM pg_catalog.pg_range r JOIN callee p ON p.oid = r.rngsubdiff WHERE r.rngtypid >= 16384 AND NOT p.compiled
), type_with_code(oid, part) AS (
  -- Types for which code may run that a statement does not name, and the types that contain them.
  -- An operator that is chosen by its operand brings in its result type as if the operand contained it.
  SELECT seed, 0::pg_catalog.oid FROM (
    SELECT contypid FROM pg_catalog.pg_constraint WHERE contypid >= 16384 AND contype = 'c'
    UNION SELECT oid FROM pg_catalog.pg_type WHERE typtype = 'd' AND typdefault LIKE '%(%'
    UNION SELECT CASE WHEN by_source THEN castsource ELSE casttarget END FROM user_cast
    UNION SELECT pg_catalog.unnest(ARRAY[oprleft, oprright]) FROM any_operator WHERE function <> '' AND (by_operand OR sorts)
    UNION SELECT oid FROM unreviewed_type
    UNION SELECT rngtypid FROM range_with_code
    UNION SELECT amproclefttype FROM user_support) AS seeds(seed)
  WHERE seed >= 16384
  UNION
  SELECT whole.oid, e.oid FROM type_with_code e CROSS JOIN LATERAL (
    SELECT CASE WHEN d.classid = 'pg_catalog.pg_type'::pg_catalog.regclass THEN d.objid
                ELSE (SELECT c.reltype FROM pg_catalog.pg_class c WHERE c.oid = d.objid) END
    FROM pg_catalog.pg_depend d
    WHERE d.refclassid = 'pg_catalog.pg_type'::pg_catalog.regclass AND d.refobjid = e.oid
      AND d.classid IN ('pg_catalog.pg_type'::pg_catalog.regclass, 'pg_catalog.pg_class'::pg_catalog.regclass)
    UNION ALL
    SELECT pg_catalog.unnest(ARRAY[oprleft, oprright]) FROM any_operator WHERE by_operand AND oprresult = e.oid
    UNION ALL
    SELECT castsource FROM pg_catalog.pg_cast WHERE casttarget = e.oid AND castcontext = 'i') AS whole(oid)
  WHERE whole.oid >= 16384 AND whole.oid <> e.oid
), made AS (
  SELECT a.aggfnoid, max(CASE WHEN p.compiled AND p.computes THEN 'i' ELSE p.provolatile::text END) AS mark,
         string_agg(p.oid::pg_catalog.regproc::text || '()', ' ') FILTER (WHERE NOT (p.compiled AND (p.builtin OR p.computes))) AS text
  FROM pg_catalog.pg_aggregate a
  CROSS JOIN LATERAL unnest(ARRAY[a.aggtransfn, a.aggfinalfn, a.aggcombinefn, a.aggserialfn,
    a.aggdeserialfn, a.aggmtransfn, a.aggminvtransfn, a.aggmfinalfn]::oid[]) AS part
  JOIN routine p ON p.oid = part
  GROUP BY a.aggfnoid
), permanent AS NOT MATERIALIZED (
  SELECT c.*, n.scope
  FROM pg_catalog.pg_class c
  JOIN named n ON n.oid = c.relnamespace
  WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.relpersistence <> 't'
), relation AS MATERIALIZED (
  SELECT oid, relname, relkind, relpersistence, scope FROM permanent WHERE true -- RelationsQuery substitutes a list of names
), held AS MATERIALIZED (
  -- Relations on which another session holds or awaits an exclusive lock. Deparsing an expression
  -- or a query that names them would wait for that lock, so such rows are marked 'held' instead.
  SELECT r.oid, r.reltype FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_class r ON r.oid = l.relation
    AND r.relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'c') AND r.relpersistence <> 't'
  WHERE l.locktype = 'relation' AND l.mode = 'AccessExclusiveLock' AND l.pid IS DISTINCT FROM pg_catalog.pg_backend_pid()
    AND l.database = (SELECT d.oid FROM pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database())
), held_type(oid) AS (
  -- Deparsing also opens a relation for its row type, even inside an array, a domain or another row.
  SELECT reltype FROM held WHERE reltype <> 0
  UNION
  SELECT whole.oid FROM held_type h CROSS JOIN LATERAL (
    SELECT CASE WHEN d.classid = 'pg_catalog.pg_type'::pg_catalog.regclass THEN d.objid
                ELSE (SELECT c.reltype FROM pg_catalog.pg_class c WHERE c.oid = d.objid) END
    FROM pg_catalog.pg_depend d
    WHERE d.refclassid = 'pg_catalog.pg_type'::pg_catalog.regclass AND d.refobjid = h.oid
      AND d.classid IN ('pg_catalog.pg_type'::pg_catalog.regclass, 'pg_catalog.pg_class'::pg_catalog.regclass)) AS whole(oid)
  WHERE whole.oid <> 0
), dependent AS MATERIALIZED (
  -- Objects that name a held relation or type, a column of such a type, or a function or operator that takes or returns one.
  SELECT d.classid, d.objid
  FROM (SELECT 'pg_catalog.pg_class'::pg_catalog.regclass, oid FROM held
        UNION SELECT 'pg_catalog.pg_class'::pg_catalog.regclass, (SELECT t.typrelid FROM pg_catalog.pg_type t WHERE t.oid = h.oid) FROM held_type h
        UNION ALL SELECT 'pg_catalog.pg_type'::pg_catalog.regclass, oid FROM held_type
        UNION ALL SELECT d.classid, d.objid FROM held_type h JOIN pg_catalog.pg_depend d ON d.refobjid = h.oid
          AND d.refclassid = 'pg_catalog.pg_type'::pg_catalog.regclass
          AND d.classid IN ('pg_catalog.pg_proc'::pg_catalog.regclass, 'pg_catalog.pg_operator'::pg_catalog.regclass)
  ) AS opened(classid, oid)
  JOIN pg_catalog.pg_depend d ON d.refclassid = opened.classid AND d.refobjid = opened.oid
), held_code AS MATERIALIZED (
  -- Functions, and constraints of domains.
  SELECT p.oid, pg_catalog.concat(p.prosqlbody, p.proargdefaults) AS tree FROM pg_catalog.pg_proc p
  WHERE p.oid IN (SELECT objid FROM dependent WHERE classid = 'pg_catalog.pg_proc'::pg_catalog.regclass)
    AND (p.prosqlbody IS NOT NULL OR p.proargdefaults IS NOT NULL)
  UNION ALL
  SELECT oid, conbin::text FROM pg_catalog.pg_constraint
  WHERE contypid > 0 AND contype = 'c' AND oid IN (SELECT objid FROM dependent WHERE classid = 'pg_catalog.pg_constraint'::pg_catalog.regclass)
), large_tree AS NOT MATERIALIZED (
  -- Objects with a parse tree so deep that printing it could exceed the server's stack.
  SELECT of_relation, oid FROM (
    SELECT true, ev_class, pg_catalog.concat(ev_qual, ev_action) FROM pg_catalog.pg_rewrite
    WHERE oid >= 16384 AND ev_class IN (SELECT oid FROM relation)
    UNION ALL
    SELECT true, polrelid, pg_catalog.concat(polqual, polwithcheck) FROM pg_catalog.pg_policy WHERE polrelid IN (SELECT oid FROM relation)
    UNION ALL
    SELECT true, adrelid, adbin::text FROM pg_catalog.pg_attrdef WHERE adrelid IN (SELECT oid FROM relation)
    UNION ALL
    SELECT true, conrelid, conbin::text FROM pg_catalog.pg_constraint WHERE contype = 'c' AND conrelid IN (SELECT oid FROM relation)
    UNION ALL
    SELECT false, oid, conbin::text FROM pg_catalog.pg_constraint WHERE contype = 'c' AND contypid > 0
    UNION ALL
    SELECT false, oid, pg_catalog.concat(prosqlbody, proargdefaults) FROM pg_catalog.pg_proc
    WHERE oid >= 16384 AND (prosqlbody IS NOT NULL OR proargdefaults IS NOT NULL)) AS trees(of_relation, oid, tree)
  -- Each node is in braces, and a name's braces follow a backslash.
  WHERE false /* see WithoutDeepTrees */ AND CASE
    WHEN pg_catalog.octet_length(tree) - pg_catalog.octet_length(pg_catalog.replace(tree, '{', '')) <= 2000 THEN false
    ELSE 2000 < ANY (
      SELECT pg_catalog.sum(CASE WHEN brace = '{' THEN 1 ELSE -1 END) OVER (ORDER BY i)
      FROM pg_catalog.string_to_table(pg_catalog.regexp_replace(tree, '\\.|[^{}\\]+', '', 'g'), NULL) WITH ORDINALITY AS braces(brace, i)) END
), large_relation AS MATERIALIZED (
  SELECT DISTINCT oid FROM large_tree WHERE of_relation
), large_code AS MATERIALIZED (
  -- Functions, and constraints of domains.
  SELECT oid FROM large_tree WHERE NOT of_relation
  UNION SELECT oid FROM pg_catalog.pg_proc WHERE oid >= 16384 AND pg_catalog.octet_length(prosrc) > (max_source)
), unprinted AS MATERIALIZED (
  -- Relations whose expressions are left out, and the mark that says why.
  SELECT oid, 'held' AS mark FROM held
  UNION SELECT CASE d.classid
    WHEN 'pg_catalog.pg_policy'::pg_catalog.regclass THEN (SELECT polrelid FROM pg_catalog.pg_policy WHERE oid = d.objid)
    WHEN 'pg_catalog.pg_attrdef'::pg_catalog.regclass THEN (SELECT adrelid FROM pg_catalog.pg_attrdef WHERE oid = d.objid)
    WHEN 'pg_catalog.pg_constraint'::pg_catalog.regclass THEN (SELECT conrelid FROM pg_catalog.pg_constraint WHERE oid = d.objid AND contype = 'c')
    END, 'held' FROM dependent d
  UNION SELECT oid, 'large' FROM large_relation
), unprinted_rule AS MATERIALIZED (
  SELECT oid, ev_class, 'held' AS mark FROM pg_catalog.pg_rewrite WHERE oid IN (
    SELECT objid FROM dependent WHERE classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass)
  UNION SELECT oid, ev_class, 'large' FROM pg_catalog.pg_rewrite WHERE ev_class IN (SELECT oid FROM large_relation)
), held_use AS MATERIALIZED (
  -- For each held definition, a query that names the functions and relations in its parse tree, which can be
  -- read without a lock. what is the kind of its row, or 'code' for those of held_code.
  SELECT what, oid, 'SELECT ' || pg_catalog.string_agg(DISTINCT CASE WHEN m[1] = 'relid'
    THEN (SELECT '(TABLE ' || pg_catalog.quote_ident(c.relname) || ')' FROM pg_catalog.pg_class c WHERE c.oid = m[2]::pg_catalog.oid)
    ELSE (SELECT pg_catalog.quote_ident(p.proname) || '()' FROM pg_catalog.pg_proc p WHERE p.oid = m[2]::pg_catalog.oid) END, ', ') AS text
  FROM (
    SELECT 'code', oid, tree FROM held_code
    UNION ALL
    SELECT CASE WHEN r.ev_type = '1' THEN 'view' ELSE 'fires' END, r.ev_class, pg_catalog.concat(r.ev_qual, r.ev_action)
    FROM unprinted_rule h JOIN pg_catalog.pg_rewrite r ON r.oid = h.oid WHERE h.mark = 'held'
    UNION ALL
    SELECT e.what, h.oid, e.tree FROM unprinted h CROSS JOIN LATERAL (
      SELECT pg_catalog.unnest('{policy, fires}'::text[]), pg_catalog.concat(polqual, polwithcheck) FROM pg_catalog.pg_policy WHERE polrelid = h.oid
      UNION ALL SELECT 'fires', adbin::text FROM pg_catalog.pg_attrdef WHERE adrelid = h.oid
      UNION ALL SELECT 'fires', conbin::text FROM pg_catalog.pg_constraint WHERE conrelid = h.oid AND contype = 'c') AS e(what, tree)
    WHERE h.mark = 'held') AS trees(what, oid, tree)
  CROSS JOIN LATERAL pg_catalog.regexp_matches(tree, ' :(relid|funcid|opfuncid|aggfnoid|winfnoid) ([0-9]+)', 'g') AS m
  GROUP BY what, oid
), counted AS (
  -- Relations whose writes may call nextval: through a default, an identity column, a trigger or a
  -- rule, or because they are views or foreign tables. Most foreign key triggers only read.
  SELECT c.oid FROM relation c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid WHERE a.attidentity <> ''
  UNION SELECT c.oid FROM relation c JOIN pg_catalog.pg_attrdef d ON d.adrelid = c.oid
  WHERE CASE WHEN c.oid IN (SELECT oid FROM unprinted) THEN true
    ELSE pg_catalog.pg_get_expr(d.adbin, d.adrelid) LIKE '%nextval(%' END OR EXISTS ( -- or the default calls a user-defined function
    SELECT FROM pg_catalog.pg_depend f
    WHERE f.classid = 'pg_catalog.pg_attrdef'::regclass AND f.objid = d.oid
      AND f.refclassid IN ('pg_catalog.pg_proc'::regclass, 'pg_catalog.pg_operator'::regclass))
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
