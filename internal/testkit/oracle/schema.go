package oracle

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// workload is what the oracle runs in one database.
type workload struct {
	setup   []string
	clients []login // the first one is a superuser, and makes the changes
	reads   []read
	writes  deck
	ddl     deck
}

// login is a role, and the way in which its sessions get their search path.
type login struct {
	role       string
	searchPath string // a startup parameter, unless it is empty
}

// read is a query, and the index of the client that sends it.
type read struct {
	client int
	sql    string
}

// change is a cycle of statements, of which each changes what the previous one left.
type change struct {
	steps []string
	next  int
}

// deck deals changes so that every kind comes up once before any kind is repeated.
type deck struct {
	kinds   []string
	byKind  map[string][]*change
	undealt []string
}

func (d *deck) add(kind string, steps ...string) {
	if d.byKind == nil {
		d.byKind = map[string][]*change{}
	}
	if d.byKind[kind] == nil {
		d.kinds = append(d.kinds, kind)
	}
	d.byKind[kind] = append(d.byKind[kind], &change{steps: steps})
}

// deal returns a kind of change, and the next statement of one change of that kind.
func (d *deck) deal(rng *rand.Rand) (kind, sql string) {
	if len(d.undealt) == 0 {
		d.undealt = shuffled(rng, d.kinds)
	}
	kind, d.undealt = d.undealt[0], d.undealt[1:]
	c := pick(rng, d.byKind[kind])
	c.next++
	return kind, c.steps[(c.next-1)%len(c.steps)]
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }

func shuffled[T any](rng *rand.Rand, all []T) []T {
	all = slices.Clone(all)
	rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// generator builds a workload in layers. Every relation has the integer columns id and v, and every
// expression is an integer, so an object can be defined by any object of a lower layer.
type generator struct {
	workload
	rng     *rand.Rand
	names   int
	schemas []string
	group   string // a role of which the second client is a member at first

	relations   []name   // the relations of the finished layers
	expressions []string // the expressions of the finished layers
	layer       struct {
		relations   []name
		expressions []string
	}
}

// layers is the number of layers above the tables and types.
const layers = 3

// generateWorkload returns the workload of a database. Its roles have the database's name as a prefix.
func generateWorkload(rng *rand.Rand, database string) *workload {
	g := &generator{rng: rng, group: database + "_group"}
	g.addSchemasAndRoles(database)
	for _, add := range []func(){
		g.addTable, g.addTable, g.addTable, g.addPartitions, g.addInheritance, g.addTrigger, g.addNamesakes,
		g.addComposite, g.addDomain, g.addEnum, g.addCatalogReads, g.addUnreplicated, g.addLargeObject, g.addTextSearch,
	} {
		add()
	}
	g.finishLayer()
	upper := []func(){
		g.addView, g.addView, g.addViewOfExpression, g.addMaterializedView, g.addPolicy,
		g.addFunction, g.addFunction, g.addFunction, g.addFunction, g.addFunction, g.addSetFunction, g.addSearchPathFunction,
		g.addOperator, g.addCast, g.addAggregate, g.addCheckingDomain, g.addQueryFunction,
	}
	for range layers {
		for _, add := range shuffled(rng, upper)[:len(upper)*3/4] {
			add()
		}
		g.finishLayer()
	}
	g.writes.add("temporary table", "CREATE TEMP TABLE brief (id serial PRIMARY KEY, body text) ON COMMIT DROP")
	return &g.workload
}

func (g *generator) addSchemasAndRoles(database string) {
	first, second := g.newSchemaIdentifier(), g.newSchemaIdentifier()
	g.schemas = []string{first, second, "public"}
	g.clients = []login{{"postgres", ""}, {database + "_app", ""}, {database + " Rôle", "public"}}
	app, other := g.clients[1].role, `"`+g.clients[2].role+`"`
	g.define("CREATE SCHEMA %s; CREATE SCHEMA %s; GRANT USAGE ON SCHEMA %[1]s, %[2]s TO PUBLIC", first, second)
	g.define("ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC; CREATE TABLE %s ()", probeTable)
	g.define("CREATE ROLE %s; CREATE ROLE %s LOGIN IN ROLE %[1]s; CREATE ROLE %[3]s LOGIN", g.group, app, other)
	g.define("ALTER ROLE %s SET search_path = %s, %s, public", app, first, second)
	g.define("ALTER ROLE postgres IN DATABASE %s SET search_path = public, %s, %s", database, second, first)
	g.ddl.add("schema privilege", "REVOKE USAGE ON SCHEMA "+second+" FROM PUBLIC", "GRANT USAGE ON SCHEMA "+second+" TO PUBLIC")
}

func (g *generator) define(format string, args ...any) {
	g.setup = append(g.setup, fmt.Sprintf(format, args...))
}

func (g *generator) finishLayer() {
	g.relations, g.expressions = append(g.relations, g.layer.relations...), append(g.expressions, g.layer.expressions...)
	g.layer.relations, g.layer.expressions = nil, nil
}

// pickRecent picks an element, and prefers late ones so that the layers form long chains.
func pickRecent[T any](rng *rand.Rand, from []T) T {
	return from[max(rng.IntN(len(from)), rng.IntN(len(from)))]
}

func (g *generator) pickRelation() name { return pickRecent(g.rng, g.relations) }

// pickExpression returns an integer expression over the finished layers.
func (g *generator) pickExpression() string {
	if g.rng.IntN(5) < 2 {
		return sumOf(g.pickRelation())
	}
	return pickRecent(g.rng, g.expressions)
}

func sumOf(relation any) string { return fmt.Sprintf("(SELECT sum(v)::int FROM %s)", relation) }

// addRead adds a query for a random client. Half of the queries leave the names to the search path.
func (g *generator) addRead(format string, args ...any) {
	r := read{client: g.rng.IntN(len(g.clients)), sql: fmt.Sprintf(format, args...)}
	if g.clients[r.client].searchPath == "" && g.rng.IntN(2) == 0 {
		for _, schema := range g.schemas {
			r.sql = strings.ReplaceAll(r.sql, schema+".", "")
		}
	}
	g.reads = append(g.reads, r)
}

// exposeRelation makes a relation available to reads and to higher layers.
func (g *generator) exposeRelation(n name) {
	g.layer.relations = append(g.layer.relations, n)
	g.addRead(pick(g.rng, []string{"SELECT * FROM %s", "TABLE %s", "select x.* from/**/%s x where v is not null"}), n)
	g.addRead(pick(g.rng, []string{
		"WITH w AS (SELECT v FROM %s) SELECT sum(v) FROM w",
		"SELECT (SELECT sum(v) FROM ONLY %s), (SELECT sum(v) FROM %[1]s)",
		"SELECT b.v FROM (VALUES (1)) a (id) LEFT JOIN (%s b CROSS JOIN (SELECT) c) ON true",
		"SELECT 0 UNION ALL SELECT v FROM generate_series(1, 1), %s",
		"SELECT l.* FROM (SELECT 1) a, LATERAL (TABLE %s) l",
	}), n)
}

// exposeExpression makes an integer expression available to reads and to higher layers.
func (g *generator) exposeExpression(format string, args ...any) {
	sql := fmt.Sprintf(format, args...)
	g.layer.expressions = append(g.layer.expressions, sql)
	g.addRead(pick(g.rng, []string{"SELECT %s", "VALUES (%s)", "SELECT n FROM (SELECT %s AS n) s"}), sql)
}
