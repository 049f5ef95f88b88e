package route

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"unicode"
)

// Catalog is what is known of the functions, relations, operators and types of
// one database: what a statement that names them does. Names stand without
// their schema, for the worst that any schema has under that name, so that
// search_path does not matter. It is never changed once built.
//
// What is trusted: that functions marked STABLE or IMMUTABLE write nothing,
// except where the words of their source say otherwise, and except those of
// pg_catalog that came with a later release than we know; that functions in C
// that support indexes and types write nothing. Names of objects created after
// the Catalog was read are not known and so not read; what a name known
// stands for may have changed since, so a Catalog has to be read again after
// definitions change (Class.Schema) and now and then, as other sessions change
// them.
//
// Temporary objects are left out: only the session that made them sees them,
// and that session is pinned.
type Catalog struct {
	functions    map[string]effect
	relations    map[string]effect
	operators    map[string]effect
	types        map[string]effect         // those for whose values code may run, and tables that contain them (catalog_types.go)
	columns      map[string]columnFunction // functions not harmless that value.name may call
	typeNames    map[string]bool           // of types: called like functions they convert; true: in pg_catalog
	writeEffects map[string]effect         // what writing a relation leaves behind, if anything; "": changing a definition
	native       bool                      // there are functions in C that may keep anything
	incomplete   bool                      // some of it could not be read for locks
	builtin      *Catalog
	loadedNames  map[string]struct{} // the names whose relations are known; nil: all are
	tables       Tables              // of the others, those that may be read
	cache        *classCache         // what it has told of texts

	id               uint64
	everywhere       effect   // of the code for built-in types that any expression may run
	anyType          effect   // of all types together
	anyWriteRunsCode bool     // an assignment cast between built-in types has user code
	libraryTypes     bool     // see HasLibraryTypes
	settings         []string // see CustomSettings
}

// columnFunction is a function that can be called like a column.
type columnFunction struct {
	effect
	ofRow bool // its argument may be the row of a table
}

// fallbackCatalog is the Catalog that stands in while there is none.
var fallbackCatalog = func() *Catalog {
	c := newCatalog()
	for _, list := range []map[string]effect{commonFunctions, grammarFunctions, harmlessVolatile, specialFunctions} {
		for name, e := range list {
			c.functions[name] = e
		}
	}
	for name := range strings.FieldsSeq(builtinOperators) {
		c.operators[name] = noEffect
	}
	c.operators["!="] = noEffect
	for name, e := range c.functions {
		e.hiddenReads = readsStoredData(name)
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
		everywhere:   noEffect,
		anyType:      noEffect,
		cache:        new(classCache),
	}
}

// Clone returns another Catalog that says the same, and shares nearly all its memory with c.
func (c *Catalog) Clone() *Catalog {
	clone := *c
	clone.cache = new(classCache)
	if c.builtin != nil {
		clone.builtin = c.builtin.Clone()
	}
	return &clone
}

// ID identifies the content of a Catalog without keeping it in memory. It is 0 for nil.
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

// Builtin returns what of c holds whatever is defined: what PostgreSQL's own
// functions do. It knows no relation and no function of a user's.
func (c *Catalog) Builtin() *Catalog { return c.builtin }

// Native reports whether there are functions in C that may keep anything in the
// server's process.
func (c *Catalog) Native() bool { return c.native }

// Held reports whether something could not be read because somebody had locked it:
// it is taken to do anything. The Catalog is to be read again before long.
func (c *Catalog) Held() bool { return c.incomplete }

// unknownEffect is the effect of what could not be read.
var unknownEffect = effect{reason: ReasonUnknownFunction, sets: AnySetting, nextval: true, userCode: true, hiddenReads: true}

// Columns of CatalogQuery. What the others hold depends on what.
const (
	colKind = iota
	colName
	colMark
	colDetail
	colText
	columnCount
)

// builder holds what is read again until a Catalog no longer changes: an effect
// passes from a function to those that call it, from there to the views that do,
// from a view to the functions that read it.
type builder struct {
	*Catalog
	bodies           []source
	writeSources     []source
	queries          []definitionQuery // of views, policies and domains
	links            [][]string        // rows that pass an effect from one name to another
	columnCallable   map[string]bool   // functions that value.name may call, and whether the value may be a row
	builtinFunctions []string          // functions of pg_catalog
	changedNames     []string          // names, as more became known of each
	changed          bool

	conversions   map[string]effect // the part of types that converting a value to the type has
	sources       map[string][]body // of the functions of each name
	withoutSource map[string]bool   // names of which some function has none
}

// definitionQuery is the row of a view, a policy or a domain.
type definitionQuery struct {
	row           []string
	lower         string // its text
	usesStartTime bool
	calls         []string
	seen          int // of joined, when it was read last; 0: it was not
}

// source is the source of a function and of the defaults of its arguments, or of
// what runs when a relation is written.
type source struct {
	name string
	body
	readOnly bool // it is declared STABLE or IMMUTABLE, so it fires no trigger
}

// NewCatalog builds a Catalog from the rows of CatalogQuery.
func NewCatalog(rows [][]string) (*Catalog, error) {
	b, err := newBuilder(rows, nil)
	if err != nil {
		return nil, err
	}
	return b.build(), nil
}

// newBuilder takes in the rows.
func newBuilder(rows [][]string, asked map[string]struct{}) (*builder, error) {
	b := &builder{Catalog: newCatalog(), columnCallable: make(map[string]bool)}
	b.conversions, b.sources, b.withoutSource = make(map[string]effect), make(map[string][]body), make(map[string]bool)
	b.loadedNames = asked
	for i, row := range rows {
		if len(row) != columnCount {
			return nil, fmt.Errorf("catalog: row %d has %d columns, want %d", i, len(row), columnCount)
		}
		if err := b.addRow(row); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// build works out what follows from the rows.
func (b *builder) build() *Catalog {
	for b.changed = true; b.changed; {
		b.changed = false
		b.propagateOnce()
	}
	b.finish()
	b.Catalog.builtin = newCatalog()
	maps.Copy(b.builtin.functions, fallbackCatalog.functions)
	for _, name := range b.builtinFunctions {
		b.builtin.functions[name] = b.functions[name]
	}
	for name, native := range b.typeNames {
		if native {
			b.builtin.typeNames[name] = true
		}
	}
	b.builtin.relations, b.builtin.operators, b.builtin.loadedNames = fallbackCatalog.relations, fallbackCatalog.operators, fallbackCatalog.loadedNames
	return b.Catalog
}

// addRow takes in one row.
func (b *builder) addRow(row []string) error {
	if row[colMark] == "held" { // of a view, a policy, or what fires
		b.addWriteEffect(row[colName], unknownEffect)
		if row[colKind] != "fires" {
			b.mergeWithReason(b.relations, row[colName], unknownEffect, ReasonRelation)
		}
		return nil
	}
	switch row[colKind] {
	case "function":
		b.addFunction(row)
	case "keyword": // of the server; a word that is not known here may do anything
		if e, ok := grammarFunctions[row[colName]]; ok {
			b.mergeEffect(b.functions, row[colName], e)
		} else if e, ok := grammarFunctionsSince16[row[colName]]; ok {
			b.mergeEffect(b.functions, row[colName], e)
		}
	case "relation": // mark: why it belongs to the leader, or nothing; detail: n(extval)
		e := noEffect
		e.nextval = row[colDetail] != ""
		if row[colMark] != "" {
			e.reason, e.unreplicated = ReasonRelation, row[colMark] != "foreign"
		}
		b.mergeEffect(b.relations, row[colName], e)
	case "view", "policy", "domain": // text: a query
		body := readBody(row[colText])
		b.queries = append(b.queries, definitionQuery{row: row, lower: strings.ToLower(row[colText]), usesStartTime: body.code.effect.timed, calls: body.code.calls})
		if row[colKind] == "view" { // it may be written through
			b.writeSources = append(b.writeSources, source{name: row[colName], body: body})
		}
	case "operator":
		b.mergeEffect(b.operators, row[colName], noEffect)
		b.links = append(b.links, row)
	case "type": // detail: b(uiltin), l(ibrary)
		b.libraryTypes = b.libraryTypes || row[colDetail] == "l"
		b.typeNames[row[colName]] = b.typeNames[row[colName]] || row[colDetail] == "b"
	case "fires": // text: what runs
		b.writeSources = append(b.writeSources, source{name: row[colName], body: readBody(strings.TrimPrefix(row[colText], "CREATE RULE "))})
	case "held":
		b.Catalog.incomplete = true
	case "inherits", "cascades", "uses", "signature", "operand", "carries", "cast", "support":
		b.links = append(b.links, row)
	default:
		return fmt.Errorf("catalog: row about %q", row[colKind])
	}
	return nil
}

// volatilityEffect is the effect of a volatility mark.
func volatilityEffect(volatility string, reason Reason) effect {
	if volatility == "v" {
		return effect{reason: reason}
	}
	return noEffect
}

// addFunction takes in the row of a function. Its mark is provolatile, its text the source and the
// defaults of the arguments, and its detail has these letters:
//
//	b  built in
//	s  of information_schema
//	x  of a well-known extension that only computes
//	q  not in C: the text has its source
//	o  in a language other than SQL and PL/pgSQL
//	c  in C, and may keep any state
//	d  can be called like a column of a row
//	u  can be called like a column of another value
//	h  its source could not be read because of a lock
func (b *builder) addFunction(row []string) {
	function, is := row[colName], func(letter string) bool { return strings.Contains(row[colDetail], letter) }
	if is("d") || is("u") {
		b.columnCallable[function] = b.columnCallable[function] || is("d")
	}
	if is("b") {
		b.builtinFunctions = append(b.builtinFunctions, function)
		b.withoutSource[function] = true
		b.mergeEffect(b.functions, function, builtinEffect(function, row[colMark]))
		return
	}
	body := readSource(row[colText], is("o"))
	_, listed := harmlessInExtensions[function]
	if is("x") && (row[colMark] == "i" || listed) && !is("h") && !body.code.effect.dynamic && !body.code.templates {
		b.mergeEffect(b.functions, function, effect{reason: ReasonRead, timed: body.code.effect.timed})
		return
	}
	e, ok := specialEffect(function)
	if !ok {
		e = volatilityEffect(row[colMark], ReasonVolatile)
		if is("c") {
			e.pin = PinLibrary
			b.Catalog.native = true
		}
	}
	if is("h") {
		e = e.merge(unknownEffect)
	}
	hasText := strings.TrimSpace(row[colText]) != ""
	e.nextval = e.nextval || !hasText && row[colMark] == "v" // in C
	// Only a C function that is declared STABLE or IMMUTABLE is trusted like a built-in one.
	e.userCode = e.userCode || !is("s") && (row[colMark] == "v" || hasText)
	e.hiddenReads = !is("q") && row[colMark] != "i"
	b.mergeEffect(b.functions, function, e)
	if hasText {
		b.bodies = append(b.bodies, source{name: function, body: body, readOnly: row[colMark] != "v"})
	}
	if is("q") {
		b.sources[function] = append(b.sources[function], body)
	} else {
		b.withoutSource[function] = true
	}
}

// builtinEffect returns the effect of a function of pg_catalog.
func builtinEffect(function, volatility string) effect {
	e, ok := specialEffect(function)
	if !ok {
		e = volatilityEffect(volatility, ReasonVolatile)
		if _, ok := reviewedFunctions[function]; !ok {
			e.reason = ReasonVolatile
		}
		if _, ok := harmlessVolatile[function]; ok {
			e = noEffect
		}
	}
	e.hiddenReads = readsStoredData(function)
	return e
}

// mergeEffect adds to what is known of a name.
func (b *builder) mergeEffect(table map[string]effect, name string, e effect) {
	old, ok := table[name]
	joined := e
	if ok {
		joined = old.merge(e)
	}
	if !ok || joined != old {
		table[name] = joined
		b.changedNames = append(b.changedNames, name)
		b.changed = true
	}
}

// isUpToDate reports whether q would be read as it was the last time: its text has none of the names
// of which more has become known since. One that may be written in several ways could be anywhere.
// A domain depends on the sources of its functions too.
func (b *builder) isUpToDate(q *definitionQuery) bool {
	if q.seen == 0 || q.row[colKind] == "domain" || strings.Contains(q.lower, `\`) {
		return false
	}
	return !slices.ContainsFunc(b.changedNames[q.seen:], func(name string) bool {
		return name == "" || !isWordOnly(name) || strings.Contains(q.lower, strings.ToLower(name))
	})
}

// isWordOnly reports whether name consists of word characters.
func isWordOnly(name string) bool {
	return !strings.ContainsFunc(name, func(c rune) bool { return c != '_' && !unicode.IsLetter(c) && !unicode.IsDigit(c) })
}

// propagateOnce hands every effect on by one step.
func (b *builder) propagateOnce() {
	for _, source := range b.bodies {
		e := b.effectOfSource(source)
		e.hiddenReads = b.mayReadTables(&source.code)
		b.mergeEffect(b.functions, source.name, e)
	}
	for _, source := range b.writeSources {
		b.addWriteEffect(source.name, b.effectOf(source.body))
	}
	b.linkUnnamedTypes()
	for i := range b.queries {
		q := &b.queries[i]
		if b.isUpToDate(q) {
			continue
		}
		q.seen = len(b.changedNames)
		row := q.row
		catalog := b.Catalog
		if row[colKind] == "domain" {
			catalog = b.refinedCatalog(q.calls)
		}
		class := readDefinition(row[colText], catalog)
		e := effect{
			reason: class.Reason, pin: class.Pin, frees: class.Frees, schema: class.Schema, sets: class.Sets, reads: class.Reads,
			prepared: class.Prepared != PreparedNone, currval: class.Currval, timed: class.Timed || q.usesStartTime,
			userCode: class.RunsUserCode(), dynamic: class.Dynamic, temporary: class.Temporary, unreplicated: class.Unreplicated,
			hiddenReads: !class.Footprint.Known,
		}
		if row[colKind] == "domain" {
			b.addConversion(row[colName], e)
		} else {
			b.mergeWithReason(b.relations, row[colName], e, ReasonRelation)
		}
	}
	for _, row := range b.links {
		b.propagateLink(row)
	}
}

// mergeWithReason joins e, under another reason if it is not harmless.
func (b *builder) mergeWithReason(table map[string]effect, name string, e effect, r Reason) {
	if e.reason != ReasonRead {
		e.reason = r
	}
	if e != noEffect {
		b.mergeEffect(table, name, e)
	}
}

// addWriteEffect notes what writing a relation leaves behind.
func (b *builder) addWriteEffect(relation string, e effect) {
	e.reason, e.timed, e.unreplicated, e.hiddenReads = ReasonRead, false, false, false // what is written is on the leader
	if e != noEffect {
		b.mergeEffect(b.writeEffects, relation, e)
	}
}

// effectOf returns what a function does according to its source.
func (c *Catalog) effectOf(body body) effect { return c.effectOfSource(source{body: body}) }

func (c *Catalog) effectOfSource(s source) effect {
	e := c.effectOfCommands(&s.code, s.readOnly)
	if e.dynamic || s.code.templates {
		e = e.merge(c.effectOfCommands(&s.strings, s.readOnly))
	}
	return e
}

// mayReadTables reports whether the source of a function may read a table. Any word may be the name
// of a function or a type.
func (c *Catalog) mayReadTables(code *sourceFacts) bool {
	if code.effect.dynamic || code.templates || c.everywhere.hiddenReads {
		return true
	}
	for _, word := range code.words {
		switch word {
		case "from", "table", "fetch", "move", "update", "insert", "merge", "copy":
			return true
		}
		if c.functions[word].hiddenReads || c.types[word].hiddenReads {
			return true
		}
	}
	return slices.ContainsFunc(code.operators, func(operator string) bool { return c.operators[operator].hiddenReads })
}

func (c *Catalog) effectOfCommands(found *sourceFacts, readOnly bool) effect {
	e := found.effect
	for _, call := range found.calls {
		if called, ok := c.functions[call]; ok {
			called.arg = argNone
			e = e.merge(called)
		}
	}
	for _, word := range found.words {
		if r, ok := c.relations[word]; ok {
			r.nextval = r.nextval && !readOnly
			e = e.merge(r)
		}
		if !readOnly {
			e = e.merge(c.writeEffects[word].orHarmless())
		}
	}
	return e
}

// propagateLink hands the effect of one thing on to another.
func (b *builder) propagateLink(row []string) {
	switch row[colKind] {
	case "inherits": // a parent reads its children, and writes them
		if b.relations[row[colName]].nextval {
			b.mergeEffect(b.relations, row[colDetail], effect{reason: ReasonRead, nextval: true})
		}
		b.mergeWithReason(b.relations, row[colDetail], b.relations[row[colName]].orHarmless(), ReasonRelation)
		b.addWriteEffect(row[colDetail], b.writeEffects[row[colName]].orHarmless())
	case "cascades": // through a foreign key, from the referenced to the referencing
		b.addWriteEffect(row[colDetail], b.writeEffects[row[colName]].orHarmless())
	default:
		b.linkType(row)
	}
}

// orHarmless is the effect of a name that may not be known: harmless if it is not.
func (e effect) orHarmless() effect {
	if e == (effect{}) {
		return noEffect
	}
	return e
}

// finish fills in what follows from the rest.
func (b *builder) finish() {
	b.operators["!="] = b.operators["<>"] // the scanner makes one of them
	for name, ofRow := range b.columnCallable {
		if e := b.functions[name]; e.reason != ReasonRead || e.timed || e.userCode || e.hiddenReads {
			b.columns[name] = columnFunction{e, ofRow}
		}
	}
	for _, table := range []map[string]effect{b.functions, b.relations, b.types, b.writeEffects} {
		for _, e := range table {
			for name := range strings.FieldsSeq(e.reads + " " + e.sets) {
				if isCustomSetting(name) {
					b.settings = append(b.settings, name)
				}
			}
		}
	}
	slices.Sort(b.settings)
	b.settings = slices.Clone(slices.Compact(b.settings))
}
