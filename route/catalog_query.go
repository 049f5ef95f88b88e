package route

import (
	_ "embed"
	"strconv"
	"strings"
	"unicode/utf8"
)

// CatalogQuery returns the rows for NewCatalog from a database of PostgreSQL 14 to 19. Any role may
// run it. Its rows have five text columns, none of them null.
var CatalogQuery = FunctionsQuery + "UNION ALL\n" + relationsPart

// SystemViewsQuery returns the rows of CatalogQuery that define PostgreSQL's system views, and
// RestQuery returns all other rows. In a small database the system views are most of the work.
// Their rows may be reused for other databases, so SystemViewsQuery uses no name that depends on
// search_path.
var (
	SystemViewsQuery = `SELECT 'view', relname::pg_catalog.text, '', '', coalesce(pg_catalog.pg_get_viewdef(oid), '')
FROM pg_catalog.pg_class WHERE relkind OPERATOR(pg_catalog.=) 'v' AND oid OPERATOR(pg_catalog.<) 16384`
	RestQuery = strings.Replace(CatalogQuery, "-- all views", "AND c.oid >= 16384", 1)
)

// FunctionsQuery returns the rows of CatalogQuery that do not grow with the number of tables:
// functions, operators, casts, and the tables whose column types have code of their own.
var FunctionsQuery = commonPart + functionsPart + "UNION ALL\n" + typesPart

var (
	placeholders = strings.NewReplacer("(planner_calls)", "("+plannerCalls+")", "(max_source)", strconv.Itoa(maxSource))

	//go:embed catalog.sql
	commonText string
	commonPart = placeholders.Replace(commonText)
	//go:embed catalog_functions.sql
	functionsText string
	functionsPart = placeholders.Replace(functionsText)
	//go:embed catalog_relations.sql
	relationsText string
	relationsPart = placeholders.Replace(relationsText)
	//go:embed catalog_types.sql
	typesPart string
)

// RelationsQuery returns a query for the relations with these names in any schema. It requires
// standard_conforming_strings to be on.
func RelationsQuery(names []string) string {
	var list strings.Builder
	for i, name := range names {
		if i > 0 {
			list.WriteString(", ")
		}
		list.WriteString("'" + strings.ReplaceAll(name, "'", "''") + "'")
	}
	return strings.Replace(commonPart, everyRelation, "WHERE relname IN ("+list.String()+")", 1) + relationsPart
}

// everyRelation is the condition in catalog.sql that RelationsQuery replaces with a list of names.
const everyRelation = "WHERE true"

// WithoutDeepTrees returns a catalog query that leaves out deeply nested definitions, whose objects then count as
// not analyzed. It is for a query that has exceeded the server's stack, because finding them is slow.
func WithoutDeepTrees(query string) string {
	return strings.Replace(query, "false /* see WithoutDeepTrees */", "true", 1)
}

// NewPart builds a partial Catalog, which has only the relations whose names are in the given set.
// Its input is the rows of FunctionsQuery and of RelationsQuery for those names, and the result of
// TablesQuery. If function sources, views or defaults may refer to further relations, it returns
// their names instead of a Catalog. The caller must then fetch those relations and call NewPart
// again.
func NewPart(rows [][]string, asked map[string]struct{}, tables Tables) (c *Catalog, more []string, err error) {
	b, err := newCatalogBuilder(rows, asked, maxCatalogNames)
	if err != nil {
		return nil, nil, err
	}
	if more = b.missingRelations(); len(more) > 0 {
		return nil, more, nil
	}
	c = b.build()
	c.tables = tables
	return c, nil, nil
}

// Odd reports whether some type has code, such as a cast or a domain constraint, that keeps a read
// from running on a follower.
func (c *Catalog) Odd() bool { return c.anyType.reason != ReasonRead }

// missingRelations returns the names that function sources, views and dependencies mention, and
// that may be relations that have not been loaded yet.
func (b *catalogBuilder) missingRelations() (names []string) {
	seen := make(map[string]struct{})
	mention := func(name string) {
		if _, ok := seen[name]; !ok && b.isRelationUnloaded(name) && utf8.ValidString(name) {
			seen[name] = struct{}{}
			names = append(names, name)
		}
	}
	for _, list := range [][]source{b.bodies, b.writeSources} {
		for _, source := range list {
			for _, word := range source.allNames() {
				mention(word)
			}
		}
	}
	for _, q := range b.queries {
		class := classifyDefinitionQuery(q.row[colText], b.Catalog)
		for name := range class.UnseenNames() {
			mention(name)
		}
	}
	for _, row := range b.links {
		if row[colKind] == "inherits" || row[colKind] == "cascades" {
			mention(row[colName])
		}
	}
	return names
}

// Has reports whether c has a relation with this name.
func (c *Catalog) Has(name string) bool {
	_, ok := c.relations[name]
	return ok
}

// isRelationUnloaded reports whether c is a partial Catalog that has not looked up relations with this
// name.
func (c *Catalog) isRelationUnloaded(name string) bool {
	if c.loadedNames == nil {
		return false
	}
	_, ok := c.loadedNames[name]
	return !ok
}

// maxUnseen limits the length of Class.Unseen, the list of relations that the Catalog has not
// loaded. Names that do not fit are reported after the first ones have been loaded.
const maxUnseen = 4 << 10

// recordUnloadedRelation adds name to the statement's list of relations that must still be loaded
// (Class.Unseen), if the Catalog is partial and has not looked that name up.
func (w *sqlClassifier) recordUnloadedRelation(name []byte) {
	if w.cat.loadedNames == nil || len(name) == 0 || len(w.unseen) > maxUnseen {
		return
	}
	if _, ok := w.cat.loadedNames[string(name)]; !ok {
		w.unseen = append(append(w.unseen, 0), name...)
	}
}

// UnseenNames iterates over the relations that the statement uses and that a partial Catalog has
// not loaded yet.
func (c *Class) UnseenNames() func(yield func(string) bool) {
	return strings.FieldsFuncSeq(c.Unseen, func(r rune) bool { return r == 0 })
}

// joinUnloadedNames concatenates two lists of unloaded relations (Class.Unseen). It omits the second list
// if the first already ends with it, as happens for a Parse and its Bind.
func joinUnloadedNames(a, b string) string {
	if strings.HasSuffix(a, b) || len(a) > maxUnseen {
		return a
	}
	return a + b
}
