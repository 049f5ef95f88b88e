package route

import (
	"maps"
	"strings"
	"sync/atomic"
)

// Catalog describes the functions, relations, operators and types of one database: whether a
// statement that uses them may run on a follower, and which session state it may leave. Names are
// unqualified, and each name stands for all objects with that name in any schema, so search_path
// does not matter (but see scope.go). A Catalog is immutable and safe for concurrent use.
//
// A Catalog assumes that functions marked STABLE or IMMUTABLE write nothing, unless their source
// shows otherwise or they are built-in functions of a later PostgreSQL release. It also assumes
// that C functions that support indexes and types write nothing, and that the former read no table.
//
// A statement that names an object newer than the Catalog is not classified as a read. A known name
// may have been redefined, so the Catalog must be reloaded after DDL (Class.Schema), and periodically
// for DDL that bypasses the proxy.
//
// Temporary objects are left out: only the session that created them sees them, and that session
// keeps its server connection.
type Catalog struct {
	functions map[string]effect
	relations map[string]effect
	operators map[string]effect
	types     map[string]effect         // types whose values may run code, and tables that contain them (catalog_types.go)
	columns   map[string]columnFunction // functions with side effects that can be called in column notation, as value.name
	// all type names, because typename(x) is a cast and not a function call; the value is true for
	// built-in types
	typeNames map[string]bool
	// side effects of writing each relation, such as those of its triggers; the key "" is for event
	// triggers
	writeEffects map[string]effect
	native       bool // see Native
	incomplete   bool // some definitions could not be read because of locks
	builtin      *Catalog
	loadedNames  map[string]struct{}         // relation names that were looked up; nil if all relations are loaded
	tables       Tables                      // ordinary tables, which may be read without being loaded
	cache        *classCache                 // classes of recently classified statements
	origins      map[object]*leaderOnlyCause // why each function or relation keeps a read from running on a follower

	id uint64
	// side effects of user-defined casts and operators on built-in types, which any expression may
	// run
	everywhere                 effect
	anyType                    effect // union of the side effects of all types' casts, constraints and operators
	functionPins, relationPins pinsByOutline
	anyWriteRunsCode           bool     // an assignment cast between built-in types has user code
	lastingRelations           bool     // reading or writing some relation may leave state that no reset removes
	libraryTypes               bool     // an extension defines a type in a loadable library
	hasNonASCIINames           bool     // some table of side effects has outlines (catalog_outline.go)
	hasLegacyNames             bool     // some of those names are not in UTF-8
	bytesPerChar               int      // the most that the database's encoding needs, if it is multibyte and not UTF-8
	settings                   []string // custom settings that functions, views, policies and defaults read or set
}

// columnFunction is a function that can be called like a column, as value.name.
type columnFunction struct {
	effect
	ofRow bool // the function's argument may be the row of a table
}

// fallbackCatalog is used when no Catalog is loaded. It has only common built-in functions and the
// built-in operators.
var fallbackCatalog = func() *Catalog {
	c := newCatalog()
	for _, list := range []map[string]effect{commonFunctions, grammarFunctions, harmlessVolatile, specialFunctions} {
		maps.Copy(c.functions, list)
	}
	for name := range strings.FieldsSeq(builtinOperators) {
		c.operators[name] = noEffect
	}
	c.operators["!="] = noEffect
	for name, e := range c.functions {
		e.hiddenReads = builtinMayReadStoredData(name)
		c.functions[name] = e
	}
	c.relations["pg_prepared_statements"] = effect{reason: ReasonRelation, prepared: true}
	c.loadedNames = make(map[string]struct{})
	return c
}()

var lastCatalogID atomic.Uint64

func newCatalog() *Catalog {
	return &Catalog{
		id:           lastCatalogID.Add(1),
		functions:    make(map[string]effect),
		relations:    make(map[string]effect),
		operators:    make(map[string]effect),
		types:        make(map[string]effect),
		columns:      make(map[string]columnFunction),
		typeNames:    make(map[string]bool),
		writeEffects: make(map[string]effect),
		origins:      make(map[object]*leaderOnlyCause),
		everywhere:   noEffect,
		anyType:      noEffect,
		cache:        new(classCache),
	}
}

// Clone returns a Catalog with the same content and an empty statement cache. It shares nearly all
// its memory with c.
func (c *Catalog) Clone() *Catalog {
	clone := *c
	clone.cache = new(classCache)
	if c.builtin != nil {
		clone.builtin = c.builtin.Clone()
	}
	return &clone
}

// ID returns a number that identifies this Catalog and its clones, so that callers can detect a
// different catalog without keeping the old one in memory. It returns 0 for a nil Catalog.
func (c *Catalog) ID() uint64 {
	if c == nil {
		return 0
	}
	return c.id
}

// CustomSettings returns the custom settings that functions, views, policies and defaults read or set
// by a constant name. The caller must not modify the result.
func (c *Catalog) CustomSettings() []string { return c.settings }

// HasLibraryTypes reports whether an extension defines a type in a loadable library.
func (c *Catalog) HasLibraryTypes() bool { return c.libraryTypes }

// Builtin returns the part of c that DDL cannot change: PostgreSQL's built-in functions, without
// relations or user-defined functions.
func (c *Catalog) Builtin() *Catalog { return c.builtin }

// Native reports whether the database has code that may keep state in the server process: unknown C
// functions, dblink, or a language other than SQL and PL/pgSQL.
func (c *Catalog) Native() bool { return c.native }

// Held reports whether some definitions could not be read because another session held a lock.
// Those objects are assumed to do anything, and the Catalog should be reloaded soon.
func (c *Catalog) Held() bool { return c.incomplete }

// unknownEffect holds the worst-case side effects, which are assumed for an object whose definition
// could not be read.
var unknownEffect = effect{reason: ReasonUnknownFunction, sets: AnySetting, nextval: true, userCode: true, hiddenReads: true}
