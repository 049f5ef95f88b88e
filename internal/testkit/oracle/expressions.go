package oracle

import (
	"fmt"
	"strings"
)

// The definitions in this file use qualified names only. A backend keeps the plans of a function,
// so with unqualified names two connections to the leader could disagree.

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
		attributes := pick(g.rng, []string{"STABLE", "STABLE", "STABLE", "STABLE", "STABLE SECURITY DEFINER", "STABLE SET work_mem = 1000", "VOLATILE"})
		return fmt.Sprintf("CREATE OR REPLACE FUNCTION %s(%s) RETURNS int %s %s", f, arguments, attributes, g.functionBody(g.pickExpression()))
	})
	return f
}

func (g *generator) addFunction() {
	f := g.createFunction("")
	g.exposeExpression("%s()", f)
	g.ddl.add("function privilege", fmt.Sprintf("REVOKE EXECUTE ON FUNCTION %s FROM PUBLIC", f), fmt.Sprintf("GRANT EXECUTE ON FUNCTION %s TO PUBLIC", f))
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
	if g.rng.IntN(2) == 0 {
		g.exposeExpression("hashtext(table_to_xml((SELECT %s::text)::regclass, true, true, '')::text) %% 1000", relation.regclass())
		return
	}
	g.define("CREATE FUNCTION %s(text) RETURNS TABLE (id int, v int) IMMUTABLE STRICT LANGUAGE c AS '$libdir/tablefunc', 'crosstab'", f)
	g.exposeExpression("%s", sumOf(fmt.Sprintf("%s((SELECT %s))", f, literal("SELECT 1, 1, "+sumOf(relation)))))
}
