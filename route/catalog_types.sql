-- Types: their names, and the code that runs for them without being named (catalog_types.go).
SELECT DISTINCT 'type', t.typname::text, '', CASE WHEN n.builtin THEN 'b'
       WHEN t.typtype = 'b' AND (SELECT p.prolang = 13 FROM pg_catalog.pg_proc p WHERE p.oid = t.typinput) THEN 'l' ELSE '' END, ''
FROM pg_catalog.pg_type t JOIN named n ON n.oid = t.typnamespace
WHERE t.typtype <> 'c' AND t.typcategory <> 'A'
-- Casts that only a value of a user-defined type can cause. An explicit cast to such a type names it.
UNION ALL
SELECT DISTINCT 'carries', t.typname::text, c.mark, c.function, ''
FROM user_cast c JOIN pg_catalog.pg_type t ON t.oid = c.castsource
WHERE c.by_source
UNION ALL
SELECT DISTINCT 'cast', t.typname::text, c.mark, c.function, c.castcontext::text || CASE WHEN t.oid < 16384 THEN 'b' ELSE '' END
FROM user_cast c JOIN pg_catalog.pg_type t ON t.oid = c.casttarget
WHERE NOT c.by_source
-- Operators. Those in the grammar itself (IN, LIKE, BETWEEN ...) and those that
-- sort, group and compare are used implicitly.
UNION ALL
SELECT DISTINCT 'operator', o.oprname::text, o.mark, o.function,
       CASE WHEN o.oprname IN ('=', '<>', '<', '<=', '>', '>=', '~~', '!~~', '~~*', '!~~*', '~', '!~') THEN 'grammar'
            WHEN o.sorts AND o.oprleft NOT IN (SELECT oid FROM closed_type) THEN 'index' ELSE '' END
FROM any_operator o WHERE NOT o.by_operand
UNION ALL
SELECT DISTINCT 'carries', t.typname::text, o.mark, o.function, ''
FROM any_operator o JOIN pg_catalog.pg_type t ON t.oid IN (o.oprleft, o.oprright)
WHERE o.function <> '' AND (o.by_operand OR o.sorts) AND t.oid IN (SELECT oid FROM closed_type)
UNION ALL
SELECT DISTINCT CASE WHEN t.oid IN (SELECT oid FROM closed_type) THEN 'carries' ELSE 'support' END, t.typname::text, s.mark, s.function, ''
FROM user_support s JOIN pg_catalog.pg_type t ON t.oid = s.amproclefttype
UNION ALL
SELECT 'carries', typname::text, 'r', '', '' FROM unreviewed_type
UNION ALL
SELECT 'carries', t.typname::text, 'p', r.function, '' FROM range_with_code r JOIN pg_catalog.pg_type t ON t.oid = r.rngtypid
-- Types, functions and operators that contain, take or return a type with implicitly run code.
UNION ALL
SELECT DISTINCT 'uses', whole.typname::text, '', part.typname::text, ''
FROM type_with_code e
JOIN pg_catalog.pg_type whole ON whole.oid = e.oid
JOIN pg_catalog.pg_type part ON part.oid = e.part
JOIN named n ON n.oid = whole.typnamespace
UNION ALL
SELECT DISTINCT 'signature', p.proname::text, '', t.typname::text,
       CASE WHEN t.oid = p.prorettype OR t.oid = ANY (p.proallargtypes) THEN 'result' ELSE '' END
FROM pg_catalog.pg_type t
JOIN pg_catalog.pg_depend d ON d.refclassid = 'pg_catalog.pg_type'::pg_catalog.regclass AND d.refobjid = t.oid
  AND d.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass
JOIN routine p ON p.oid = d.objid
WHERE t.oid IN (SELECT oid FROM type_with_code) AND p.oid NOT IN (SELECT oid FROM topology_overload)
UNION ALL
SELECT DISTINCT 'operand', o.oprname::text, '', t.typname::text, CASE WHEN t.oid = o.oprresult THEN 'result' ELSE '' END
FROM any_operator o JOIN pg_catalog.pg_type t ON t.oid IN (o.oprleft, o.oprright, o.oprresult)
WHERE NOT o.by_operand AND t.oid IN (SELECT oid FROM type_with_code)
-- Functions and types in private schemas that casts, operators, operator classes and the objects of
-- other schemas are bound to.
UNION ALL
SELECT DISTINCT 'exposes', n.scope, '', coalesce(through.scope, ''), ''
FROM (
  SELECT p.pronamespace, t.typnamespace FROM user_cast c JOIN pg_catalog.pg_proc p ON p.oid = c.castfunc
  JOIN pg_catalog.pg_type t ON t.oid = CASE WHEN c.by_source THEN c.castsource ELSE c.casttarget END
  UNION ALL
  SELECT p.pronamespace, CASE WHEN o.oid IN (SELECT amopopr FROM pg_catalog.pg_amop) THEN 0 ELSE o.oprnamespace END
  FROM pg_catalog.pg_operator o JOIN pg_catalog.pg_proc p ON p.oid = o.oprcode WHERE o.oid >= 16384
  UNION ALL
  SELECT p.pronamespace, 0 FROM pg_catalog.pg_amproc a JOIN pg_catalog.pg_proc p ON p.oid = a.amproc WHERE a.oid >= 16384
  UNION ALL
  SELECT t.typnamespace, CASE d.classid
    WHEN 'pg_catalog.pg_type'::pg_catalog.regclass THEN (SELECT typnamespace FROM pg_catalog.pg_type WHERE oid = d.objid)
    WHEN 'pg_catalog.pg_class'::pg_catalog.regclass THEN (SELECT relnamespace FROM pg_catalog.pg_class WHERE oid = d.objid)
    ELSE (SELECT pronamespace FROM pg_catalog.pg_proc WHERE oid = d.objid) END
  FROM pg_catalog.pg_type t
  JOIN pg_catalog.pg_depend d ON d.refclassid = 'pg_catalog.pg_type'::pg_catalog.regclass AND d.refobjid = t.oid
    AND d.classid IN ('pg_catalog.pg_type'::pg_catalog.regclass, 'pg_catalog.pg_class'::pg_catalog.regclass, 'pg_catalog.pg_proc'::pg_catalog.regclass)
  WHERE t.oid IN (SELECT oid FROM type_with_code)
) AS bound(private, through)
JOIN named n ON n.oid = bound.private
LEFT JOIN named through ON through.oid = bound.through
WHERE n.scope <> '' AND bound.private <> bound.through AND (through.oid IS NOT NULL OR bound.through = 0)
