-- What types are made of, and functions take and return: whose conversion it may call.
SELECT DISTINCT 'uses', whole.typname::text, '', part.typname::text, ''
FROM (SELECT oid AS whole, unnest(ARRAY[typbasetype, typelem]) AS part FROM pg_catalog.pg_type
      UNION ALL
      SELECT t.oid, a.atttypid FROM pg_catalog.pg_type t JOIN pg_catalog.pg_attribute a ON a.attrelid = t.typrelid
      UNION ALL
      SELECT rngtypid, rngsubtype FROM pg_catalog.pg_range
      UNION ALL
      SELECT rngmultitypid, rngtypid FROM pg_catalog.pg_range) AS use
JOIN pg_catalog.pg_type whole ON whole.oid = use.whole
JOIN pg_catalog.pg_type part ON part.oid = use.part
JOIN named n ON n.oid = part.typnamespace
WHERE use.part >= 16384 AND NOT n.builtin
UNION ALL
SELECT DISTINCT 'signature', p.proname::text, '', t.typname::text, ''
FROM routine p
CROSS JOIN LATERAL unnest(p.prorettype || p.proargtypes::oid[]) AS used
JOIN pg_catalog.pg_type t ON t.oid = used
JOIN named n ON n.oid = t.typnamespace
WHERE p.oid >= 16384 AND t.oid >= 16384 AND NOT n.builtin
