package oracle

import "fmt"

// addWrites adds the ways to write a table. New rows get the given id.
func (g *generator) addWrites(table name, id int) {
	update, insert := fmt.Sprintf("UPDATE %s SET v = v + 1", table), fmt.Sprintf("INSERT INTO %s (id, v) VALUES (%d, 7)", table, id)
	g.writes.add("update", update)
	g.writes.add("insert and delete", insert, fmt.Sprintf("DELETE FROM %s WHERE v >= 7", table))
	g.writes.add("write in WITH", "WITH w AS ("+update+" RETURNING v) SELECT count(*) FROM w")
	g.writes.add("dynamic write", "DO "+literal("BEGIN EXECUTE "+literal(insert)+"; END"))
	g.writes.add("subtransaction", "BEGIN; SAVEPOINT a; "+insert+"; RELEASE a; SAVEPOINT b; "+update+"; ROLLBACK TO b; COMMIT")
	g.writes.add("COPY", fmt.Sprintf("COPY %s (id, v) FROM PROGRAM 'echo %d,8' (FORMAT csv)", table, id))
}

// createTable creates a table with two rows.
func (g *generator) createTable(n name) name {
	g.define("CREATE TABLE %s (id int, v int); INSERT INTO %[1]s VALUES (1, %d), (2, %d)", n, g.rng.IntN(7), g.rng.IntN(7))
	return n
}

func (g *generator) addTable() {
	t := g.createTable(g.newName("t"))
	g.exposeRelation(t)
	g.addWrites(t, 3)
	alter := fmt.Sprintf("ALTER TABLE %s ", t)
	g.ddl.add("column", alter+"ADD extra text DEFAULT 'x'", alter+"RENAME extra TO more", alter+"ALTER more TYPE int USING 1", alter+"DROP more")
	g.ddl.add("TRUNCATE", fmt.Sprintf("TRUNCATE %s", t), fmt.Sprintf("TRUNCATE %s; INSERT INTO %[1]s VALUES (1, 5)", t))
	g.ddl.add("table privilege", fmt.Sprintf("REVOKE SELECT ON %s FROM PUBLIC", t), fmt.Sprintf("GRANT SELECT ON %s TO PUBLIC", t))
	g.addRead("SELECT has_table_privilege('public', %s, 'SELECT')", t.regclass())
	renamed := name{t.schema, g.newIdentifier("t")}
	g.ddl.add("rename table", alter+"RENAME TO "+renamed.local, fmt.Sprintf("ALTER TABLE %s RENAME TO %s", renamed, t.local))
	g.addRead("TABLE %s", renamed)
}

func (g *generator) addPartitions() {
	parent, low, rest, leaf := g.newName("p"), g.newName("p"), g.newName("p"), g.newName("p")
	g.define("CREATE TABLE %s (id int, v int) PARTITION BY RANGE (id); CREATE TABLE %s PARTITION OF %[1]s FOR VALUES FROM (0) TO (2)", parent, low)
	g.define("CREATE TABLE %s PARTITION OF %s FOR VALUES FROM (2) TO (9) PARTITION BY LIST (id); CREATE TABLE %s PARTITION OF %[1]s DEFAULT", rest, parent, leaf)
	g.define("INSERT INTO %s VALUES (1, 1), (2, 2)", parent)
	for _, n := range []name{parent, rest, low} {
		g.exposeRelation(n)
	}
	g.addWrites(parent, 1)
	g.addWrites(leaf, 3)
	g.ddl.add("partition", fmt.Sprintf("ALTER TABLE %s DETACH PARTITION %s", rest, leaf), fmt.Sprintf("ALTER TABLE %s ATTACH PARTITION %s DEFAULT", rest, leaf))
}

func (g *generator) addInheritance() {
	parent, child := g.createTable(g.newName("parent")), g.createTable(g.newName("child"))
	inherit := fmt.Sprintf("ALTER TABLE %s INHERIT %s", child, parent)
	g.define("%s", inherit)
	g.exposeRelation(parent)
	g.addWrites(child, 3)
	g.ddl.add("inheritance", fmt.Sprintf("ALTER TABLE %s NO INHERIT %s", child, parent), inherit)
}

// addTrigger adds a table that only a trigger writes, and that only the members of a role may read.
func (g *generator) addTrigger() {
	source, target, function := g.createTable(g.newName("t")), g.createTable(g.newName("t")), g.newName("f")
	g.define("CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS %s", function, literal(fmt.Sprintf("BEGIN UPDATE %s SET v = v + 1; RETURN NULL; END", target)))
	g.define("CREATE TRIGGER t AFTER UPDATE ON %s EXECUTE FUNCTION %s()", source, function)
	g.writes.add("trigger", fmt.Sprintf("UPDATE %s SET v = v", source))
	g.define("REVOKE SELECT ON %s FROM PUBLIC; GRANT SELECT ON %[1]s TO %s", target, g.group)
	g.reads = append(g.reads, read{1, "TABLE " + target.String()})
	g.ddl.add("role membership", "REVOKE "+g.group+" FROM "+g.clients[1].role, "GRANT "+g.group+" TO "+g.clients[1].role)
}

// addNamesakes adds relations of one name, of which each client's search path finds another one.
func (g *generator) addNamesakes() {
	local, hidden := g.newIdentifier("t"), g.createTable(g.newName("t"))
	table, view, late := g.createTable(name{g.schemas[1], local}), name{"public", local}, name{g.schemas[0], local}
	g.define("CREATE VIEW %s AS TABLE %s", view, hidden)
	g.addWrites(table, 3)
	g.addWrites(hidden, 3)
	for client := range g.clients {
		g.reads = append(g.reads, read{client, "SELECT * FROM " + local})
	}
	g.ddl.add("shadowing", fmt.Sprintf("CREATE TABLE %s AS SELECT 1 AS id, 99 AS v", late), fmt.Sprintf("DROP TABLE %s", late))
}

// addCatalogReads adds a table whose entries in the system catalogs are read.
func (g *generator) addCatalogReads() {
	t := g.createTable(g.newName("t"))
	index, renamed := name{t.schema, g.newIdentifier("i")}, name{t.schema, g.newIdentifier("i")}
	g.define("CREATE INDEX %s ON %s (id); COMMENT ON TABLE %[2]s IS 'x'", index.local, t)
	g.addWrites(t, 3)
	g.exposeExpression("(SELECT reltuples::int FROM pg_class WHERE oid = %s::regclass)", t.regclass())
	g.exposeExpression("length(obj_description(%s::regclass, 'pg_class'))", t.regclass())
	g.addRead("SELECT %s::regclass IS NULL", index.regclass())
	g.addRead("SELECT count(*) FROM information_schema.domain_constraints")
	g.ddl.add("VACUUM", fmt.Sprintf("VACUUM %s", t), fmt.Sprintf("ANALYZE %s", t), fmt.Sprintf("VACUUM FULL %s", t))
	g.writes.add("comment", fmt.Sprintf("COMMENT ON TABLE %s IS 'longer'", t), fmt.Sprintf("COMMENT ON TABLE %s IS 'x'", t))
	g.ddl.add("rename index", fmt.Sprintf("ALTER INDEX %s RENAME TO %s", index, renamed.local), fmt.Sprintf("ALTER INDEX %s RENAME TO %s", renamed, index.local))
}

// addUnreplicated adds an unlogged table and a sequence, whose contents a follower lacks at any position.
func (g *generator) addUnreplicated() {
	t, sequence := g.createTable(g.newName("t")), g.newName("q")
	g.addWrites(t, 3)
	g.addRead("TABLE %s", t)
	g.ddl.add("unlogged", fmt.Sprintf("ALTER TABLE %s SET UNLOGGED; UPDATE %[1]s SET v = v + 1", t), fmt.Sprintf("ALTER TABLE %s SET LOGGED", t))
	v := g.newName("v")
	g.define("CREATE SEQUENCE %s; GRANT SELECT ON %[1]s TO PUBLIC; CREATE VIEW %s AS SELECT last_value, is_called FROM %[1]s", sequence, v)
	g.addRead("SELECT last_value, is_called FROM %s", sequence)
	g.addRead("TABLE %s", v)
	g.writes.add("sequence", fmt.Sprintf("SELECT nextval(%s)", sequence.regclass()))
}

// addReplaceable creates an object with one definition, and adds DDL that alternates it with another.
func (g *generator) addReplaceable(kind string, definition func() string) {
	first := definition()
	g.define("%s", first)
	g.ddl.add(kind, definition(), first)
}

func (g *generator) addView() {
	v := g.newName("v")
	g.addReplaceable("view", func() string {
		sql := fmt.Sprintf("CREATE OR REPLACE VIEW %s AS SELECT id, v FROM %s", v, g.pickRelation())
		if g.rng.IntN(3) == 0 {
			sql += fmt.Sprintf(" UNION ALL SELECT id, v FROM %s", g.pickRelation())
		}
		return sql
	})
	g.exposeRelation(v)
}

func (g *generator) addViewOfExpression() {
	v := g.newName("v")
	g.addReplaceable("view", func() string {
		return fmt.Sprintf("CREATE OR REPLACE VIEW %s AS SELECT 1 AS id, %s AS v", v, g.pickExpression())
	})
	g.exposeRelation(v)
}

func (g *generator) addMaterializedView() {
	m := g.newName("m")
	g.define("CREATE MATERIALIZED VIEW %s AS SELECT 1 AS id, %s AS v; CREATE UNIQUE INDEX ON %[1]s (id)", m, sumOf(g.pickRelation()))
	g.exposeRelation(m)
	g.ddl.add("REFRESH", fmt.Sprintf("REFRESH MATERIALIZED VIEW CONCURRENTLY %s", m), fmt.Sprintf("REFRESH MATERIALIZED VIEW %s", m))
}

func (g *generator) addPolicy() {
	t := g.newName("guarded")
	g.define("CREATE TABLE %s AS SELECT n AS id, n AS v FROM generate_series(0, 10) n; ALTER TABLE %[1]s ENABLE ROW LEVEL SECURITY", t)
	condition := func() string { return fmt.Sprintf("ON %s USING (id = (SELECT %s %% 11))", t, g.pickExpression()) }
	first := condition()
	g.define("CREATE POLICY p %s", first)
	g.exposeRelation(t)
	g.reads = append(g.reads, read{1, "TABLE " + t.String()})
	g.ddl.add("policy", "ALTER POLICY p "+condition(), "ALTER POLICY p "+first)
	g.ddl.add("policy", fmt.Sprintf("ALTER TABLE %s DISABLE ROW LEVEL SECURITY", t), fmt.Sprintf("ALTER TABLE %s ENABLE ROW LEVEL SECURITY", t))
}
