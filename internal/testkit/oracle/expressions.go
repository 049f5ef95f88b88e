package oracle

import (
	"fmt"
	"strings"
)

// The definitions in this file use no name that DDL could shadow. A backend keeps the plans of a
// function, so with such a name two connections to the leader could disagree. No function is SECURITY
// DEFINER for the same reason: some privileges are checked only when a plan is made.

func (g *generator) addComposite() {
	t, late := g.newName("c"), g.newName("c")
	g.define("CREATE TYPE %s AS (a int)", t)
	for _, n := range []name{t, late} {
		g.addRead(`SELECT * FROM json_populate_record(NULL::%s, '{"a": 1, "b": 2}')`, n)
	}
	g.ddl.add("composite type", fmt.Sprintf("ALTER TYPE %s ADD ATTRIBUTE b int", t), fmt.Sprintf("ALTER TYPE %s DROP ATTRIBUTE b", t))
	g.ddl.add("new composite type", fmt.Sprintf("CREATE TYPE %s AS (a int)", late), fmt.Sprintf("ALTER TYPE %s ADD ATTRIBUTE b int", late), fmt.Sprintf("DROP TYPE %s", late))
}

func (g *generator) addDomain() {
	d, late := g.newName("d"), g.newName("d")
	g.define("CREATE DOMAIN %s AS int CONSTRAINT small CHECK (VALUE < 5)", d)
	g.addRead("SELECT 9::%s", d)
	g.addRead("SELECT CAST(9 AS %s)", late)
	g.ddl.add("domain constraint", fmt.Sprintf("ALTER DOMAIN %s DROP CONSTRAINT small", d), fmt.Sprintf("ALTER DOMAIN %s ADD CONSTRAINT small CHECK (VALUE < 5)", d))
	g.ddl.add("new domain", fmt.Sprintf("CREATE DOMAIN %s AS int", late), fmt.Sprintf("DROP DOMAIN %s", late))
}

func (g *generator) addEnum() {
	e := g.newName("e")
	g.define("CREATE TYPE %s AS ENUM ('a')", e)
	g.exposeExpression("length(enum_range(NULL::%s)::text)", e)
	alter := fmt.Sprintf("ALTER TYPE %s ", e)
	g.ddl.add("enum", alter+"ADD VALUE IF NOT EXISTS 'b'", alter+"RENAME VALUE 'a' TO 'first'", alter+"RENAME VALUE 'first' TO 'a'")
}

func (g *generator) addLargeObject() {
	const oid = 4000000000
	g.define("SELECT lo_from_bytea(%d, 'a'); GRANT SELECT ON LARGE OBJECT %[1]d TO PUBLIC", oid)
	g.exposeExpression("get_byte(lo_get(%d), 0)", oid)
	g.writes.add("large object", fmt.Sprintf("SELECT lo_put(%d, 0, 'b')", oid), fmt.Sprintf("SELECT lo_put(%d, 0, 'a')", oid))
}

func (g *generator) addTextSearch() {
	c := g.newName("ts")
	g.define("CREATE TEXT SEARCH CONFIGURATION %s (COPY = simple)", c)
	g.addRead("SELECT to_tsvector(%s, 'words')", c.regclass())
	alter := fmt.Sprintf("ALTER TEXT SEARCH CONFIGURATION %s ALTER MAPPING FOR asciiword WITH ", c)
	g.ddl.add("text search", alter+"english_stem", alter+"simple")
}

// functionBody returns the language and the body of a function that returns an expression.
func (g *generator) functionBody(expression string) string {
	return pick(g.rng, []string{
		"LANGUAGE sql AS " + literal("SELECT "+expression),
		"LANGUAGE sql AS " + literal("SELECT "+expression),
		"RETURN " + expression,
		"LANGUAGE plpgsql AS " + literal("BEGIN RETURN "+expression+"; END"),
		"LANGUAGE plpgsql AS " + literal("DECLARE result int := "+expression+"; BEGIN RETURN result; END"),
		"LANGUAGE plpgsql AS " + literal("DECLARE result int; BEGIN EXECUTE "+literal("SELECT "+expression)+" INTO result; RETURN result; END"),
	})
}

// createFunction creates a function that ignores its arguments and returns an expression of a lower layer.
func (g *generator) createFunction(arguments any) name {
	f := g.newName("f")
	g.addReplaceable("function", func() string {
		attributes := pick(g.rng, []string{"STABLE", "STABLE", "STABLE", "STABLE", "STABLE PARALLEL SAFE", "STABLE SET work_mem = 1000", "VOLATILE"})
		return fmt.Sprintf("CREATE OR REPLACE FUNCTION %s(%s) RETURNS int %s %s", f, arguments, attributes, g.functionBody(g.pickExpression()))
	})
	return f
}

func (g *generator) addFunction() {
	f := g.createFunction("")
	g.exposeExpression("%s()", f)
	g.ddl.add("function privilege", fmt.Sprintf("REVOKE EXECUTE ON FUNCTION %s FROM PUBLIC", f), fmt.Sprintf("GRANT EXECUTE ON FUNCTION %s TO PUBLIC", f))
}

// addSearchPathFunction adds a function whose own search path has one schema.
func (g *generator) addSearchPathFunction() {
	f, relation := g.newName("f"), g.pickRelation()
	g.define("CREATE FUNCTION %s() RETURNS int STABLE SET search_path = %s LANGUAGE sql AS %s", f, relation.schema, literal("SELECT "+sumOf(relation.local)))
	g.exposeExpression("%s()", f)
}

// addSetFunction adds a function in FROM, or one whose default argument does the reading.
func (g *generator) addSetFunction() {
	f := g.newName("f")
	if e := pickRecent(g.rng, g.expressions); !strings.Contains(e, "SELECT") && g.rng.IntN(2) == 0 { // a default cannot have a subquery
		g.define("CREATE FUNCTION %s(n int DEFAULT %s) RETURNS TABLE (v int) STABLE LANGUAGE sql AS 'SELECT n'", f, e)
	} else {
		g.define("CREATE FUNCTION %s() RETURNS TABLE (v int) STABLE LANGUAGE sql AS %s", f, literal(fmt.Sprintf("SELECT v FROM %s", g.pickRelation())))
	}
	g.exposeExpression("%s", sumOf(f.String()+"()"))
}

func (g *generator) addOperator() {
	f := g.createFunction("int, int")
	operator := name{f.schema, "<" + strings.NewReplacer("0", "#", "1", "@").Replace(fmt.Sprintf("%b", g.names)) + ">"}
	g.define("CREATE OPERATOR %s (FUNCTION = %s, LEFTARG = int, RIGHTARG = int)", operator, f)
	g.exposeExpression("(1 OPERATOR(%s) 2)", operator)
	g.reads = append(g.reads, read{1, "SELECT 1 " + operator.local + " 2"})
}

// addCast adds a function that is called by a cast, and in the notation of a column.
func (g *generator) addCast() {
	t := g.newName("c")
	g.define("CREATE TYPE %s AS (a int)", t)
	f := g.createFunction(t)
	g.define("CREATE CAST (%s AS int) WITH FUNCTION %s(%[1]s)", t, f)
	g.exposeExpression("(ROW(1)::%s::int)", t)
	g.reads = append(g.reads, read{1, fmt.Sprintf("SELECT (ROW(1)::%s).%s", t, f.local)})
}

func (g *generator) addAggregate() {
	a := g.newName("a")
	g.define("CREATE AGGREGATE %s(int) (SFUNC = %s, STYPE = int)", a, g.createFunction("int, int"))
	g.exposeExpression("(SELECT %s(1))", a)
}

// addCheckingDomain adds a domain that accepts a value or not, depending on what a function reads.
func (g *generator) addCheckingDomain() {
	d := g.newName("d")
	g.define("CREATE DOMAIN %s AS int CHECK (%s() %% 2 = VALUE)", d, g.createFunction(""))
	g.addRead("SELECT n::%s FROM generate_series(1, 1) n", d)
	v := g.newName("v")
	g.define("CREATE VIEW %s AS SELECT n::%s FROM generate_series(1, 1) n", v, d)
	g.addRead("TABLE %s", v)
}

// addQueryFunction adds a call of a function in C that reads the relation named by its argument. The
// argument is a subquery, so that the planner cannot replace an IMMUTABLE call by its result.
func (g *generator) addQueryFunction() {
	f, relation := g.newName("f"), g.pickRelation()
	if g.rng.IntN(3) == 0 {
		g.exposeExpression("hashtext(table_to_xml((SELECT %s::text)::regclass, true, true, '')::text) %% 1000", relation.regclass())
		return
	}
	columns, code, query := "id int, v int", "c AS '$libdir/tablefunc', 'crosstab'", "SELECT 1, 1, "+sumOf(relation)
	if g.rng.IntN(2) == 0 {
		columns, code, query = "word text, documents int, v int", "internal AS 'ts_stat1'", fmt.Sprintf("SELECT 'a'::tsvector FROM generate_series(1, %s %% 50)", sumOf(relation))
	}
	g.define("CREATE FUNCTION %s(text) RETURNS TABLE (%s) IMMUTABLE STRICT LANGUAGE %s", f, columns, code)
	g.exposeExpression("%s", sumOf(fmt.Sprintf("%s((SELECT %s))", f, literal(query))))
}
