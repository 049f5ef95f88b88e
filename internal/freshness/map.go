package freshness

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/route"
)

// fileKind says what a write to a file means.
type fileKind uint8

const (
	unmappedFile      fileKind = iota
	tableFile                  // a write changes the relations that read the file
	wholeDatabaseFile          // a write may change any read: an extension's table, or a table with too many readers
	ignoredFile                // a write affects only reads without a known footprint
	definitionCatalog          // a write changes a definition
	databaseCatalog            // pg_database

	// Temporary tables write these catalogs too.
	classCatalog    // pg_class
	typeCatalog     // pg_type
	untypedCatalog  // each row belongs to a row of pg_class that has no row type
	relationCatalog // the other catalogs that describe relations
)

// catalogKinds has the system catalogs that are not of kind definitionCatalog.
var catalogKinds = map[string]fileKind{
	"pg_database": databaseCatalog,

	"pg_class": classCatalog, "pg_type": typeCatalog, "pg_index": untypedCatalog, "pg_sequence": untypedCatalog,
	"pg_attrdef": relationCatalog, "pg_attribute": relationCatalog, "pg_constraint": relationCatalog,
	"pg_depend": relationCatalog, "pg_trigger": relationCatalog,

	"pg_description": ignoredFile, "pg_shdescription": ignoredFile, "pg_shdepend": ignoredFile,
	"pg_largeobject": ignoredFile, "pg_largeobject_metadata": ignoredFile,
	"pg_statistic": ignoredFile, "pg_statistic_ext_data": ignoredFile,
	"pg_replication_origin": ignoredFile, "pg_subscription_rel": ignoredFile,
}

// maxKeys is the most relations that a write to one file marks separately.
const maxKeys = 256

// Map tells which reads a write to a file of one database can change. It is immutable.
type Map struct {
	oid       uint32
	files     map[uint32]file
	shared    map[uint32]fileKind
	keys      []uint16
	relations []uint32 // sorted OIDs of the permanent relations, except indexes and TOAST tables

	// opaque has a bit for the key of each relation whose rows depend on more than the files that lead to it.
	opaque [keyCount / 64]uint64
	// otherStorage is set if a table has an access method other than heap.
	otherStorage bool
}

// file is a file's kind and its range in Map.keys.
type file struct {
	first uint32
	count uint16
	kind  fileKind
}

func (m *Map) keysOf(f file) []uint16 { return m.keys[f.first:][:f.count] }

func (m *Map) isOpaque(key uint16) bool { return m.opaque[key/64]&(1<<(key%64)) != 0 }

func (m *Map) hasRelation(oid uint32) bool {
	_, found := slices.BinarySearch(m.relations, oid)
	return found
}

// relation is a row of pg_class while a Map is built.
type relation struct {
	oid, file uint32
	name      string
	class     relationClass
	extension bool
	opaque    bool
	readers   []*relation // the views, parents and tables with policies that read this relation directly

	visitedFor *relation
}

// relationClass is the third column of relationsQuery.
type relationClass byte

const (
	ordinaryRelation relationClass = 'r'
	toastTable       relationClass = 't'
	systemCatalog    relationClass = 'c'
	sharedCatalog    relationClass = 's'
	sharedToastTable relationClass = 'u'
	foreignTable     relationClass = 'f'
	otherAccess      relationClass = 'a' // a table whose access method is not heap
)

// newMap builds the map of a database from its relations.
func newMap(oid uint32, relations []relation) *Map {
	m := &Map{oid: oid, files: make(map[uint32]file, len(relations)), shared: make(map[uint32]fileKind)}
	for i := range relations {
		r := &relations[i]
		switch r.class {
		case toastTable: // the row that owns a value is written whenever the value is
			m.addFile(r.file, file{kind: ignoredFile})
			continue
		case sharedToastTable:
			m.shared[r.file] = ignoredFile
			continue
		case sharedCatalog:
			m.shared[r.file] = catalogKind(r.name)
		case systemCatalog:
			m.addFile(r.file, file{kind: catalogKind(r.name)})
		default:
			if r.file != 0 {
				m.addFile(r.file, m.addTable(r))
			}
		}
		m.relations = append(m.relations, r.oid)
		m.otherStorage = m.otherStorage || r.class == otherAccess
	}
	slices.Sort(m.relations)
	m.markOpaque(relations)
	return m
}

// addFile adds a file. Relations in different tablespaces can have the same file number, and a write to such a
// file gets the widest meaning that either of them has.
func (m *Map) addFile(number uint32, f file) {
	switch other, taken := m.files[number]; {
	case !taken:
	case other.kind >= definitionCatalog || f.kind >= definitionCatalog:
		f = file{kind: definitionCatalog}
	default:
		f = file{kind: wholeDatabaseFile}
	}
	m.files[number] = f
}

func catalogKind(name string) fileKind {
	if kind, listed := catalogKinds[name]; listed {
		return kind
	}
	return definitionCatalog
}

// addTable adds the keys of a table and of all relations that read it, directly or not.
func (m *Map) addTable(table *relation) file {
	if table.extension { // the extension's functions can read the table without a statement naming it
		return file{kind: wholeDatabaseFile}
	}
	table.visitedFor = table
	found := append(make([]*relation, 0, 8), table)
	for i := 0; i < len(found); i++ {
		for _, reader := range found[i].readers {
			if reader.visitedFor == table {
				continue
			}
			if len(found) == maxKeys {
				return file{kind: wholeDatabaseFile}
			}
			reader.visitedFor = table
			found = append(found, reader)
		}
	}
	f := file{first: uint32(len(m.keys)), count: uint16(len(found)), kind: tableFile}
	for _, r := range found {
		m.keys = append(m.keys, route.RelationKey(r.name))
	}
	return f
}

// markOpaque sets the bits of the opaque relations and of all that read them.
func (m *Map) markOpaque(relations []relation) {
	var queue []*relation
	for i := range relations {
		if r := &relations[i]; r.opaque || r.class == foreignTable || r.class == otherAccess {
			r.opaque = true
			queue = append(queue, r)
		}
	}
	for i := 0; i < len(queue); i++ {
		key := route.RelationKey(queue[i].name)
		m.opaque[key/64] |= 1 << (key % 64)
		for _, reader := range queue[i].readers {
			if !reader.opaque {
				reader.opaque = true
				queue = append(queue, reader)
			}
		}
	}
}
