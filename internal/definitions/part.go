package definitions

import (
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/route"
)

// catalogData is what the servers have told of a database, and the catalog made of it. Where there are many
// relations only those are asked for that statements name, and what these lead to.
type catalogData struct {
	catalog *route.Catalog
	load    uint64              // that has asked for everything in it anew, but for relations that were added
	rows    [][]string          // what the catalog is made of
	asked   map[string]struct{} // for these relations; nil: for all
	tables  route.Tables        // that can be read without being asked for

	tablesDigest digest // of the rows that tables was built from
	digest       digest // of all rows: equal digests mean equal catalogs
	fromLeader   bool
}

// lacksAny reports whether relations are asked for by name, and not all of these were.
func (p *catalogData) lacksAny(names map[string]struct{}) bool {
	if p == nil || p.asked == nil {
		return false
	}
	for name := range names {
		if _, ok := p.asked[name]; !ok {
			return true
		}
	}
	return false
}

// largePgClassBytes is the size in bytes of pg_class from which on relations are asked for by name. It has a row
// for each index and TOAST table, too: these are some 3,000 tables. To read so many takes a server
// a quarter of a second.
const largePgClassBytes = 2 << 20

// queryFunc asks a server one thing after the other.
type queryFunc func(sql string) ([][]string, error)

// loadWhole asks for everything.
func loadWhole(ask queryFunc) (*catalogData, error) {
	views, err := loadSystemViews(ask)
	if err != nil {
		return nil, err
	}
	rows, err := ask(route.RestQuery)
	if err != nil {
		return nil, err
	}
	rows = append(rows, views...)
	from := digestOf(rows)
	catalog, err := buildCatalog(rows, from)
	return &catalogData{catalog: catalog, digest: from}, err
}

// loadByName asks for functions and the like, for which tables are ordinary ones, and for the relations
// whose names are wanted by then.
func loadByName(ask queryFunc, names func() []string) (*catalogData, error) {
	rows, err := ask(route.FunctionsQuery)
	if err != nil {
		return nil, err
	}
	tables, err := ask(route.TablesQuery)
	if err != nil && !isEncodingError(err) { // without them each is asked for
		return nil, err
	}
	return (&catalogData{rows: rows, tables: route.NewTables(tables), tablesDigest: digestOf(tables)}).addRelations(ask, names())
}

// addRelations asks for the relations with these names, too, and for what they lead to. Where
// names do not tell enough it asks for everything.
func (p *catalogData) addRelations(ask queryFunc, names []string) (*catalogData, error) {
	more := &catalogData{load: p.load, rows: slices.Clip(p.rows), asked: maps.Clone(p.asked), tables: p.tables, tablesDigest: p.tablesDigest}
	if more.asked == nil {
		more.asked = make(map[string]struct{})
	}
	for {
		names = slices.DeleteFunc(names, func(name string) bool {
			_, known := more.asked[name]
			more.asked[name] = struct{}{}
			return known || !utf8.ValidString(name) // there can be none
		})
		if len(names) > 0 {
			rows, err := ask(route.RelationsQuery(names))
			switch {
			case isEncodingError(err):
				return loadWhole(ask)
			case err != nil:
				return nil, err
			}
			more.rows = append(more.rows, rows...)
		}
		var err error
		more.catalog, names, err = route.NewPart(more.rows, more.asked, more.tables)
		switch {
		case err != nil:
			return nil, err
		case len(names) > 0:
		default:
			more.digest = digestOf(append(slices.Clip(more.rows), []string{string(more.tablesDigest[:])}))
			return more, nil
		}
	}
}

// isEncodingError reports whether a name cannot be had in the encodings of both sides.
func isEncodingError(err error) bool {
	return err != nil && strings.HasPrefix(backend.ErrorOf(err).Code, "22")
}
