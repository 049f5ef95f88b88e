package freshness

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/route"
)

// fileKind classifies a relation file by what a write to it can affect: one table, the whole
// database, or the catalog.
type fileKind uint8

const (
	unmappedFile fileKind = iota
	tableFile             // a write affects the table, and the views and other relations through which it is read
	// a write may affect any read; used for a table that an extension manages, or that too many
	// relations depend on
	wholeDatabaseFile
	// a write affects no user table; it matters only to queries for which the proxy cannot tell
	// which tables they read
	ignoredFile
	indexFile         // a write changes no result, unless the index's table is written too
	definitionCatalog // a system catalog; any write to it counts as DDL
	databaseCatalog   // pg_database

	// DDL on temporary tables also writes the following system catalogs.
	typeCatalog     // pg_type
	sequenceCatalog // pg_sequence
	relationCatalog // the other catalogs that describe relations
)

// catalogKinds classifies the system catalogs in which a write does not always mean DDL on a
// permanent object.
var catalogKinds = map[string]fileKind{
	"pg_database": databaseCatalog,

	"pg_type": typeCatalog, "pg_sequence": sequenceCatalog, "pg_class": relationCatalog, "pg_index": relationCatalog,
	"pg_attrdef": relationCatalog, "pg_attribute": relationCatalog, "pg_constraint": relationCatalog,
	"pg_depend": relationCatalog, "pg_trigger": relationCatalog,

	"pg_largeobject": tableFile, "pg_largeobject_metadata": tableFile, // see route.LargeObjects

	"pg_description": ignoredFile, "pg_shdescription": ignoredFile, "pg_shdepend": ignoredFile,
	"pg_statistic": ignoredFile, "pg_statistic_ext_data": ignoredFile,
	"pg_replication_origin": ignoredFile, "pg_subscription_rel": ignoredFile,
}

// maxKeys limits how many relations (a table and the views that read it) are tracked for one file.
// With more, a write to the file counts as a write to the whole database.
const maxKeys = 256

// Map maps each data file of one database to the tables and views whose contents can change when
// the file is written. It is immutable.
type Map struct {
	oid     uint32
	files   map[uint32]file
	shared  map[uint32]fileKind
	keys    []uint16
	tables  map[uint32]table // each table and view, by OID
	objects []uint32         // sorted OIDs of the permanent relations, and of the domains and their constraints

	// opaque is a bit set, indexed by the hash of a relation's name. It marks the relations whose
	// dependencies are not fully known, such as foreign tables and views that call user-defined
	// functions.
	opaque [keyCount / 64]uint64
	// otherStorage is set if a table has an access method other than heap.
	otherStorage bool
}

// file describes one relation file: its kind, and the range of Map.keys that holds the name hashes
// of the relations that read it.
type file struct {
	first uint32
	count uint16
	kind  fileKind
}

// table describes a table or view: the hash of its name, and the relations that read it.
type table struct {
	key     uint16
	readers file
}

func (m *Map) relationKeys(f file) []uint16 { return m.keys[f.first:][:f.count] }

func (m *Map) hasUnknownDependencies(key uint16) bool { return m.opaque[key/64]&(1<<(key%64)) != 0 }

func (m *Map) hasObject(oid uint32) bool {
	_, found := slices.BinarySearch(m.objects, oid)
	return found
}

// relation is a row of pg_class, or another object whose OID a Map needs, while the Map is built.
type relation struct {
	oid, file uint32
	name      string
	class     relationClass
	extension bool // an extension manages the relation
	opaque    bool
	readers   []*relation // the views, parents and tables with policies that read this relation directly

	visitedFor *relation
}

// relationClass is a one-letter code for the category of a relation, such as TOAST table or shared
// catalog.
type relationClass byte

const (
	ordinaryRelation relationClass = 'r'
	toastTable       relationClass = 't'
	systemCatalog    relationClass = 'c'
	sharedCatalog    relationClass = 's'
	sharedToastTable relationClass = 'u'
	index            relationClass = 'i'
	sharedIndex      relationClass = 'j'
	domainObject     relationClass = 'd' // a domain or one of its constraints
	otherKind        relationClass = 'f' // a foreign table, or a kind of relation that the proxy does not know
	otherAccess      relationClass = 'a' // a table whose access method is not heap
)

// newMap builds the map of a database from its relations.
func newMap(oid uint32, relations []relation) *Map {
	m := &Map{oid: oid, files: make(map[uint32]file, len(relations)), shared: make(map[uint32]fileKind), tables: make(map[uint32]table)}
	for i := range relations {
		r := &relations[i]
		m.objects = append(m.objects, r.oid)
		switch r.class {
		case domainObject:
		case index:
			m.addFile(r.file, file{kind: indexFile})
		case sharedIndex:
			m.shared[r.file] = indexFile
		case toastTable: // TOAST files can be ignored, because the row that owns a value is written whenever the value is
			m.addFile(r.file, file{kind: ignoredFile})
		case sharedToastTable:
			m.shared[r.file] = ignoredFile
		case sharedCatalog:
			m.shared[r.file] = catalogKind(r.name)
		case systemCatalog:
			f := file{kind: catalogKind(r.name)}
			if f.kind == tableFile { // its readers depend on a system catalog, and so wait for every commit
				f = m.addTableAndDependents(&relation{name: r.name})
			}
			m.addFile(r.file, f)
		case ordinaryRelation:
			r.opaque = r.opaque || r.extension
			m.addTable(r)
		case otherAccess:
			r.opaque, m.otherStorage = true, true
			m.addTable(r)
		default:
			r.opaque = true
			m.addFile(r.file, file{kind: wholeDatabaseFile})
		}
	}
	slices.Sort(m.objects)
	m.markUnknownDependencies(relations)
	return m
}

// addTable adds a table or view.
func (m *Map) addTable(r *relation) {
	f := m.addTableAndDependents(r)
	m.tables[r.oid] = table{route.RelationKey(r.name), f}
	m.addFile(r.file, f)
}

// addFile adds a relation file to the map. Relations in different tablespaces can have the same
// file number. A write to such a file is then treated as the wider of the two kinds.
func (m *Map) addFile(number uint32, f file) {
	switch other, taken := m.files[number]; {
	case number == 0: // the relation has no storage
		return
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

// addTableAndDependents stores the name hashes of a table, and of all views and other relations that read it
// directly or indirectly. It returns the entry for the table's file.
func (m *Map) addTableAndDependents(t *relation) file {
	t.visitedFor = t
	found := append(make([]*relation, 0, 8), t)
	for i := 0; i < len(found); i++ {
		if found[i].extension { // the extension's code can read the table without a statement naming it
			return file{kind: wholeDatabaseFile}
		}
		for _, reader := range found[i].readers {
			if reader.visitedFor == t {
				continue
			}
			if len(found) == maxKeys {
				return file{kind: wholeDatabaseFile}
			}
			reader.visitedFor = t
			found = append(found, reader)
		}
	}
	f := file{first: uint32(len(m.keys)), count: uint16(len(found)), kind: tableFile}
	for _, r := range found {
		m.keys = append(m.keys, route.RelationKey(r.name))
	}
	return f
}

// markUnknownDependencies marks the relations whose dependencies are not fully known, and all relations that
// read them. A query on such a relation may read any table.
func (m *Map) markUnknownDependencies(relations []relation) {
	var queue []*relation
	for i := range relations {
		if r := &relations[i]; r.opaque {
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
