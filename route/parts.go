package route

import (
	_ "embed"
	"strings"
	"unicode/utf8"
)

// CatalogQuery asks a database of PostgreSQL 14 to 19 for what a Catalog holds.
// Any role may run it. Its rows have five columns of text, none of them null.
var CatalogQuery = FunctionsQuery + "UNION ALL\n" + relationsPart

// SystemViewsQuery asks for the rows of CatalogQuery with the queries of PostgreSQL's own views, and
// RestQuery for all others. The first is most of the work in a small database. Its answer may serve
// other databases, so it names nothing that a search_path could give another meaning.
var (
	SystemViewsQuery = `SELECT 'view', relname::pg_catalog.text, '', '', coalesce(pg_catalog.pg_get_viewdef(oid), '')
FROM pg_catalog.pg_class WHERE relkind OPERATOR(pg_catalog.=) 'v' AND oid OPERATOR(pg_catalog.<) 16384`
	RestQuery = strings.Replace(CatalogQuery, "-- all views", "AND c.oid >= 16384", 1)
)

// FunctionsQuery asks for the part of it that does not grow with the number of tables:
// functions, operators, conversions, and the tables whose column types have code of their own.
var FunctionsQuery = commonPart + functionsPart + "UNION ALL\n" + typesPart

var (
	//go:embed catalog.sql
	commonPart string
	//go:embed catalog_functions.sql
	functionsPart string
	//go:embed catalog_relations.sql
	relationsPart string
	//go:embed catalog_types.sql
	typesPart string
)

// RelationsQuery asks for the relations of these names, whatever their schema. The server has to read
// strings as the standard says.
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

// everyRelation is the condition in catalog.sql that a list of names takes the place of.
const everyRelation = "WHERE true"

// NewPart builds a Catalog of what FunctionsQuery and TablesQuery tell, and RelationsQuery of those that were
// asked for. If these lead to others, which have to be asked for first, it returns their names
// instead: those that the sources of functions, queries of views, defaults and so on may name.
func NewPart(rows [][]string, asked map[string]struct{}, tables Tables) (c *Catalog, more []string, err error) {
	b, err := newBuilder(rows, asked)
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

// Odd reports whether there are types whose conversion is not harmless.
func (c *Catalog) Odd() bool { return c.anyType.reason != ReasonRead }

// missingRelations are the names that may be those of relations, and were not asked for.
func (b *builder) missingRelations() (names []string) {
	seen := make(map[string]struct{})
	mention := func(name string) {
		if _, ok := seen[name]; !ok && b.isUnloaded(name) && utf8.ValidString(name) {
			seen[name] = struct{}{}
			names = append(names, name)
		}
	}
	for _, list := range [][]source{b.bodies, b.writeSources} {
		for _, source := range list {
			for _, word := range source.allWords() {
				mention(word)
			}
		}
	}
	for _, q := range b.queries {
		class := readDefinition(q.row[colText], b.Catalog)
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

// Has reports whether there is a relation of this name.
func (c *Catalog) Has(name string) bool {
	_, ok := c.relations[name]
	return ok
}

// isUnloaded reports whether nothing is known of relations of this name because c was not asked for them.
func (c *Catalog) isUnloaded(name string) bool {
	if c.loadedNames == nil {
		return false
	}
	_, ok := c.loadedNames[name]
	return !ok
}

// maxUnseen is how much text of Class.Unseen there may be. Names beyond are told of once those are known.
const maxUnseen = 4 << 10

// recordUnloaded notes a relation that the catalog was not asked for.
func (w *walker) recordUnloaded(name []byte) {
	if w.cat.loadedNames == nil || len(name) == 0 || len(w.class.Unseen) > maxUnseen {
		return
	}
	if _, ok := w.cat.loadedNames[string(name)]; !ok {
		w.class.Unseen += "\x00" + string(name)
	}
}

// UnseenNames are the names in Unseen.
func (c *Class) UnseenNames() func(yield func(string) bool) {
	return strings.FieldsFuncSeq(c.Unseen, func(r rune) bool { return r == 0 })
}

// joinUnseen joins two of them, which may be the same: those of a Parse and its Bind.
func joinUnseen(a, b string) string {
	if strings.HasSuffix(a, b) || len(a) > maxUnseen {
		return a
	}
	return a + b
}
