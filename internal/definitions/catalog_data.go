package definitions

import (
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
)

// catalogData holds the rows that were loaded from a database, and the catalog built from them. If
// the database has many relations, only those that statements name are loaded, together with the
// relations that they depend on.
type catalogData struct {
	catalog *route.Catalog
	// sequence number of the last full catalog load; later loads may have added relations to its
	// result
	load   uint64
	rows   [][]string          // the rows that the catalog was built from
	asked  map[string]struct{} // names of the relations that were fetched; nil if all were
	tables route.Tables        // ordinary tables, which can be read without being fetched

	tablesDigest digest // digest of the rows from which the list of ordinary tables was built
	digest       digest // hash of all rows; equal hashes mean equal catalogs
	fromLeader   bool
}

// lacksAnyRelation reports whether one of the given relations has not been fetched. It is always false if
// the whole catalog was loaded.
func (p *catalogData) lacksAnyRelation(names map[string]struct{}) bool {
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

// largePgClassBytes is the size of pg_class above which the proxy loads only the relations that
// statements name, instead of all relations. It corresponds to about 3,000 tables (with their
// indexes and TOAST tables), which take a server a quarter of a second to read.
const largePgClassBytes = 2 << 20

// queryFunc runs a query on one server connection and returns its rows.
type queryFunc func(sql string) ([][]string, error)

// skippingDeepTrees returns a queryFunc with which a definition that the server cannot print affects only its
// own object.
func skippingDeepTrees(query queryFunc) queryFunc {
	return func(sql string) ([][]string, error) {
		rows, err := query(sql)
		if err != nil && backend.ErrorOf(err).Code == sqlstate.StatementTooComplex {
			return query(route.WithoutDeepTrees(sql))
		}
		return rows, err
	}
}

// loadFullCatalog loads the whole catalog.
func loadFullCatalog(query queryFunc) (*catalogData, error) {
	views, err := loadSystemViews(query)
	if err != nil {
		return nil, err
	}
	rows, err := query(route.RestQuery)
	if err != nil {
		return nil, err
	}
	rows = append(rows, views...)
	from := hashRows(rows)
	catalog, err := buildCatalog(rows, from)
	return &catalogData{catalog: catalog, digest: from}, err
}

// loadPartialCatalog loads a partial catalog: the functions, operators and types, the list of ordinary
// tables, and then only the relations returned by the names function.
func loadPartialCatalog(query queryFunc, names func() []string) (*catalogData, error) {
	rows, err := query(route.FunctionsQuery)
	if err != nil {
		return nil, err
	}
	tables, err := query(route.TablesQuery)
	if err != nil {
		return nil, err
	}
	return (&catalogData{rows: rows, tables: route.NewTables(tables), tablesDigest: hashRows(tables)}).addRelations(query, names())
}

// addRelations returns a copy of p that also has the named relations and those that they depend on.
// It loads the whole catalog instead if a name is not valid in the database's encoding, or if a
// definition is not valid UTF-8 and so may name a relation that cannot be fetched by name, or if the
// dependencies are very deep or many.
func (p *catalogData) addRelations(query queryFunc, names []string) (*catalogData, error) {
	more := &catalogData{load: p.load, rows: slices.Clip(p.rows), asked: maps.Clone(p.asked), tables: p.tables, tablesDigest: p.tablesDigest}
	if more.asked == nil {
		more.asked = make(map[string]struct{})
	}
	for range maxDependencyDepth {
		if len(names) > maxDependencyNames {
			break
		}
		names = slices.DeleteFunc(names, func(name string) bool {
			_, known := more.asked[name]
			more.asked[name] = struct{}{}
			return known || !utf8.ValidString(name) // no relation has a name that is invalid UTF-8
		})
		if len(names) > 0 {
			rows, err := query(route.RelationsQuery(names))
			switch {
			case isEncodingError(err):
				return loadFullCatalog(query)
			case err != nil:
				return nil, err
			}
			more.rows = append(more.rows, rows...)
		}
		if !isValidUTF8(more.rows) {
			return loadFullCatalog(query)
		}
		var err error
		more.catalog, names, err = route.NewPart(more.rows, more.asked, more.tables)
		switch {
		case err != nil:
			return nil, err
		case len(names) > 0:
		default:
			more.digest = hashRows(append(slices.Clip(more.rows), []string{string(more.tablesDigest[:])}))
			return more, nil
		}
	}
	return loadFullCatalog(query)
}

// maxDependencyDepth limits the rounds of addRelations, each of which runs a query and builds a catalog.
const maxDependencyDepth = 32

// maxDependencyNames limits the names in one query of addRelations. Any word in a function's source is one, and
// the server needs about 1 kB for each.
const maxDependencyNames = 2 * maxRequestedNames

// isEncodingError reports whether err is a data exception (SQLSTATE class 22). Here that means that
// a name cannot be converted between UTF-8 and the database's encoding.
func isEncodingError(err error) bool {
	return err != nil && strings.HasPrefix(backend.ErrorOf(err).Code, "22")
}
