package route

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// The columns of CatalogQuery. The row's kind determines the meaning of the other columns.
const (
	colKind = iota
	colName
	colMark
	colDetail
	colText
	columnCount
)

// catalogBuilder builds a Catalog by propagating effects until nothing changes. An effect passes from a
// function to the functions and views that call it, and from a view to the functions that read it.
type catalogBuilder struct {
	*Catalog
	bodies       []source
	writeSources []source
	queries      []definitionQuery // queries of views, policies and domains
	links        [][]string        // catalog rows for dependencies, through which one object inherits another's side effects
	// functions that can be called in column notation (value.name); true if the value may be a
	// table row
	columnCallable   map[string]bool
	builtinFunctions []string // names of the functions in pg_catalog
	rules            ruleGraph
	limits           sourceLimits
	schemas          schemaGraph

	conversions   map[string]effect // for each type, the side effects of converting a value to it
	sources       map[string][]body // the sources of all functions with each name
	sourceWrites  map[string]bool   // function names for which the source of some overload may write
	withoutSource map[string]bool   // function names for which at least one overload has no source
}

// definitionQuery is the query of a view, a policy or a domain.
type definitionQuery struct {
	row  []string
	code codeAnalysis
}

// source is the code of a function and its argument defaults, or the code that runs when a relation
// is written.
type source struct {
	name string
	body
	schema   string // the OID of the object's schema, if that is private
	definer  bool   // the function is SECURITY DEFINER
	readOnly bool   // the function is STABLE or IMMUTABLE, so it fires no trigger
}

// NewCatalog builds a Catalog from the rows of CatalogQuery.
func NewCatalog(rows [][]string) (*Catalog, error) {
	b, err := newCatalogBuilder(rows, nil, maxCatalogNames)
	if err != nil {
		return nil, err
	}
	return b.build(), nil
}

// newCatalogBuilder returns a builder that has parsed the rows.
func newCatalogBuilder(rows [][]string, loadedRelations map[string]struct{}, maxNames int) (*catalogBuilder, error) {
	if i := slices.IndexFunc(rows, func(row []string) bool { return len(row) != columnCount }); i >= 0 {
		return nil, fmt.Errorf("catalog: row %d has %d columns, want %d", i, len(rows[i]), columnCount)
	}
	b, err := parseCatalogRows(rows, loadedRelations, newSourceLimits(rows, maxNames))
	if err == nil && b.limits.hasTooManyNames() {
		return parseCatalogRows(rows, loadedRelations, b.limits.withFairShares())
	}
	return b, err
}

func parseCatalogRows(rows [][]string, loadedRelations map[string]struct{}, limits sourceLimits) (*catalogBuilder, error) {
	b := &catalogBuilder{Catalog: newCatalog(), columnCallable: make(map[string]bool), limits: limits}
	b.conversions, b.sources, b.withoutSource = make(map[string]effect), make(map[string][]body), make(map[string]bool)
	b.schemas = schemaGraph{oids: make(map[string]string), exposed: make(map[string]map[string]bool)}
	b.sourceWrites, b.loadedNames = make(map[string]bool), loadedRelations
	for _, row := range rows {
		if err := b.addRow(row); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// build propagates side effects between dependent objects until nothing changes, and returns the
// finished Catalog.
func (b *catalogBuilder) build() *Catalog {
	b.propagateEffects()
	b.finish()
	b.recordLeaderOnlyCauses()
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

// addRow parses one row of CatalogQuery.
func (b *catalogBuilder) addRow(row []string) error {
	// a lock kept a definition, such as that of a view, policy, rule or default, from being read
	if row[colMark] == "held" && row[colKind] != "domain" {
		b.addWriteEffect(row[colName], unknownEffect)
		if row[colKind] != "fires" {
			b.mergeEffectWithReason(b.relations, row[colName], unknownEffect, ReasonRelation)
		}
		return nil
	}
	switch row[colKind] {
	case "function":
		b.addFunction(row)
	case "keyword": // an SQL keyword that looks like a function; unlisted keywords count as unknown functions
		if e, ok := grammarFunctions[row[colName]]; ok {
			b.mergeEffect(b.functions, row[colName], e)
		} else if e, ok := grammarFunctionsSince16[row[colName]]; ok {
			b.mergeEffect(b.functions, row[colName], e)
		}
	// colMark is not empty if only the leader can read the relation, and says why; colDetail is "n"
	// if a write may call nextval
	case "relation":
		e := noEffect
		e.writeNextval = row[colDetail] != ""
		if row[colMark] != "" {
			e.reason, e.unreplicated = ReasonRelation, row[colMark] != "foreign"
			b.recordLeaderOnlyRelation(row[colName], row[colMark])
		}
		b.mergeEffect(b.relations, row[colName], e)
	case "view", "policy", "domain": // row[colText] is the object's defining query, and row[colDetail] its schema if that is private
		body := b.limits.analyze(row, false)
		b.queries = append(b.queries, definitionQuery{row: row, code: body.code})
		if row[colKind] == "view" { // a write to the view may reach its base tables
			b.writeSources = append(b.writeSources, source{name: row[colName], body: body, schema: row[colDetail]})
		}
	case "operator":
		b.mergeEffect(b.operators, row[colName], noEffect)
		b.links = append(b.links, row)
	case "type": // row[colDetail] is "b" for a built-in type, "l" for a type from a library
		b.libraryTypes = b.libraryTypes || row[colDetail] == "l"
		b.typeNames[row[colName]] = b.typeNames[row[colName]] || row[colDetail] == "b"
	case "fires": // row[colText] is code that runs when the relation is written
		b.writeSources = append(b.writeSources, source{name: row[colName], body: b.limits.analyze(row, false), schema: row[colDetail]})
	case "private": // row[colDetail] is the OID of a schema that PUBLIC cannot use
		b.schemas.oids[row[colName]] = row[colDetail]
	case "exposes": // an object in the schema row[colDetail] is bound to one in the private schema row[colName]
		b.schemas.expose(row[colName], row[colDetail])
	case "language": // DO can run code in the language
		b.Catalog.native = true
	case "converted": // the server's encoding can change where a name is truncated
		if b.Catalog.bytesPerChar = 3; row[colName] == "EUC_TW" || row[colName] == "MULE_INTERNAL" {
			b.Catalog.bytesPerChar = 4
		}
	case "held":
		b.Catalog.incomplete = true
	case "inherits", "cascades", "uses", "signature", "operand", "carries", "cast", "support", "plans":
		b.links = append(b.links, row)
	default:
		return fmt.Errorf("catalog: unknown row kind %q", row[colKind])
	}
	return nil
}

// volatilityEffect converts a pg_proc.provolatile value to an effect. A VOLATILE function keeps a
// statement off the followers, for the given reason. Other functions are harmless.
func volatilityEffect(volatility string, reason Reason) effect {
	if volatility == "v" {
		return effect{reason: reason}
	}
	return noEffect
}

// addFunction parses the row of a function. Its mark column is provolatile, its text column has the
// source and the argument defaults, and its detail column has these letters:
//
//	b  built in
//	s  in information_schema
//	x  in a well-known extension that only computes
//	q  not in C: the text has its source
//	o  in a language other than SQL and PL/pgSQL
//	c  in C, and may keep any state
//	d  can be called like a column of a row
//	u  can be called like a column of another value
//	p  an aggregate, or another name for an IMMUTABLE built-in function
//	h  its source could not be read because of a lock
//	l  its source is too large to be printed
//	e  SECURITY DEFINER
//
// The letters are followed by the OID of the function's schema, if that is private.
func (b *catalogBuilder) addFunction(row []string) {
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
	body := unanalyzedBody
	if !is("l") {
		body = b.limits.analyze(row, is("o"))
	}
	_, listed := harmlessInExtensions[function]
	e, ok := effectOverride(function)
	if is("x") && !e.lasting && (row[colMark] == "i" || listed) && !is("h") && !body.code.effect.dynamic && !body.code.templates {
		b.mergeEffect(b.functions, function, effect{reason: ReasonRead, uses: body.code.effect.uses, hiddenReads: extensionFunctionReadsTables(function)})
		return
	}
	if e = e.orNoEffect().merge(volatilityEffect(row[colMark], ReasonVolatile)); !ok && is("c") {
		e.pin, e.lasting = PinLibrary, true
	}
	e.lasting = e.lasting && !is("q") || is("o") // an SQL function may have the name of a special one
	b.Catalog.native = b.Catalog.native || e.lasting
	if is("h") {
		e = e.merge(unknownEffect)
	}
	hasText := strings.TrimSpace(row[colText]) != "" || is("l")
	e.nextval = e.nextval || !hasText && row[colMark] == "v" // a volatile C function
	// Only a C function that is declared STABLE or IMMUTABLE is trusted like a built-in one.
	e.userCode = e.userCode || !is("s") && (row[colMark] == "v" || hasText)
	// IMMUTABLE does not prove that a C function reads no table.
	e.hiddenReads = e.hiddenReads || !is("q") && !(is("p") && row[colMark] == "i")
	schema := privateSchemaOf(row)
	b.mergeEffect(b.functions, function, e.inSchema(schema))
	if hasText {
		b.bodies = append(b.bodies, source{name: function, body: body, schema: schema, definer: is("e"), readOnly: row[colMark] != "v"})
	}
	if is("q") {
		b.sources[function] = append(b.sources[function], body)
	} else {
		b.withoutSource[function] = true
	}
}

// builtinEffect returns how a call of the given pg_catalog function affects routing and session
// state.
func builtinEffect(function, volatility string) effect {
	e, ok := effectOverride(function)
	if !ok {
		e = volatilityEffect(volatility, ReasonVolatile)
		if _, ok := reviewedFunctions[function]; !ok {
			e.reason = ReasonVolatile
		}
		if _, ok := harmlessVolatile[function]; ok {
			e = noEffect
		}
	}
	e.hiddenReads = e.reason == ReasonVolatile || e.dynamic || builtinMayReadStoredData(function)
	return e
}

// mergeEffect adds the side effects in e to the map entry for the given name. If that changes the
// entry, the rules that read the name must run again.
func (b *catalogBuilder) mergeEffect(table map[string]effect, name string, e effect) {
	old, ok := table[name]
	joined := e
	if ok {
		joined = old.merge(e)
	}
	if !ok || joined != old {
		table[name] = joined
		b.rules.markChanged(name)
	}
}

// mergeEffectWithReason adds the side effects in e to the map entry for the given name. If e keeps
// a statement from running on a follower, r is stored as the reason for that.
func (b *catalogBuilder) mergeEffectWithReason(table map[string]effect, name string, e effect, r Reason) {
	if e.reason != ReasonRead {
		e.reason = r
	}
	if e != noEffect {
		b.mergeEffect(table, name, e)
	}
}

// addWriteEffect records side effects on the session that a write to the relation can have, for
// example through a trigger.
func (b *catalogBuilder) addWriteEffect(relation string, e effect) {
	e.reason, e.uses, e.unreplicated, e.hiddenReads, e.locks = ReasonRead, 0, false, false, false // clear the fields that matter only for routing reads
	if e != noEffect {
		b.mergeEffect(b.writeEffects, relation, e)
	}
}

// effectOfSource returns what a function does according to its source.
func (c *Catalog) effectOfSource(s *source, work *budget) effect {
	e := c.effectOfCommands(&s.code, s.readOnly, work)
	if e.dynamic || s.code.templates {
		e = e.merge(c.effectOfCommands(&s.strings, s.readOnly, work))
	}
	if work.exceeded() {
		return e.merge(unanalyzedEffect)
	}
	e.lasting = e.lasting || c.native && (e.dynamic || c.mayRunLastingCodeImplicitly(&s.code))
	return e
}

// mayRunLastingCodeImplicitly reports whether a source may leave state that no reset removes, other
// than by a plain call: through an operator, a type, column notation or a relation with a computed name.
func (c *Catalog) mayRunLastingCodeImplicitly(code *codeAnalysis) bool {
	return c.everywhere.lasting || code.templates && c.lastingRelations ||
		slices.ContainsFunc(code.words, func(word string) bool { return c.functions[word].lasting || c.types[word].lasting }) ||
		slices.ContainsFunc(code.operators, func(operator string) bool { return c.operators[operator].lasting })
}

// mayReadTables reports whether the source of a function may read a table. Any word may be the name
// of a function or a type.
func (c *Catalog) mayReadTables(code *codeAnalysis) bool {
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

// rowChangingWords lists the commands that can evaluate a table's defaults or fire its triggers.
var rowChangingWords = strings.Fields("insert update delete merge truncate copy")

func (c *codeAnalysis) hasAnyWord(words []string) bool {
	return slices.ContainsFunc(c.words, func(word string) bool { return slices.Contains(words, word) })
}

func (c *Catalog) effectOfCommands(found *codeAnalysis, readOnly bool, work *budget) effect {
	e := found.effect
	add := func(o effect) {
		if work.spendBytes(e.mergeCost(o)) {
			e = e.merge(o)
		}
	}
	for _, call := range found.calls {
		if called, ok := c.functions[call]; ok {
			called.arg = argNone
			add(called)
		} else if !lex.IsASCII(call) && !c.Has(call) { // the name may differ from the Catalog's in encoding or case
			add(dynamicSQL)
			add(c.functionPins.of([]byte(call)))
		}
	}
	writes := !readOnly && found.hasAnyWord(rowChangingWords)
	for _, word := range found.words {
		if r, ok := c.relations[word]; ok {
			r.nextval, r.writeNextval = r.nextval || r.writeNextval && writes, false
			add(r)
		}
		if fired, ok := c.writeEffects[word]; ok && !readOnly {
			fired.nextval = fired.nextval && writes // which could pin the session for good
			add(fired)
		}
		if strings.IndexByte(word, maskByte) >= 0 { // in a DO block
			add(c.effectOfMaskedRelation(word))
		}
	}
	return e
}

// propagateEffectAlongDependency copies side effects from one object to another that depends on it, as described by
// one catalog row.
func (b *catalogBuilder) propagateEffectAlongDependency(row []string) {
	switch row[colKind] {
	case "inherits": // reading or writing a parent reads or writes its children
		b.mergeEffectWithReason(b.relations, row[colDetail], b.relations[row[colName]].orNoEffect(), ReasonRelation)
		b.addWriteEffect(row[colDetail], b.writeEffects[row[colName]].orNoEffect())
	case "cascades": // a write to a referenced table cascades to the referencing table
		b.addWriteEffect(row[colDetail], b.writeEffects[row[colName]].orNoEffect())
	case "plans": // the planner may run the function for any statement on the relation
		b.mergeEffectWithReason(b.relations, row[colName], b.functions[row[colDetail]].forIsolation(), ReasonRelation)
		b.addWriteEffect(row[colName], b.functions[row[colDetail]].forIsolation())
	default:
		b.propagateTypeEffect(row)
	}
}

// orNoEffect returns e, or noEffect if e is the zero value. A map lookup yields the zero value for
// a name that has no entry.
func (e effect) orNoEffect() effect {
	if e == (effect{}) {
		return noEffect
	}
	return e
}

// finish fills in the Catalog's derived fields, such as the list of custom settings, once
// propagation has ended.
func (b *catalogBuilder) finish() {
	b.exposeSchemas()
	b.operators["!="] = b.operators["<>"] // PostgreSQL's scanner converts != to <>
	for name, ofRow := range b.columnCallable {
		if e := b.functions[name]; e.reason != ReasonRead || e.uses != 0 || e.userCode || e.hiddenReads {
			b.columns[name] = columnFunction{e, ofRow}
		}
	}
	b.summarizeNonASCIINames()
	b.listCustomSettings()
}

// maxCatalogSettings limits the number of names that CustomSettings returns.
const maxCatalogSettings = 10000

// listCustomSettings collects the custom settings that the sources name.
func (b *catalogBuilder) listCustomSettings() {
	names := make(map[string]struct{})
	add := func(e *effect) {
		for name := range strings.FieldsSeq(e.reads + " " + e.sets) {
			if len(names) < maxCatalogSettings && isCustomSetting(name) {
				names[strings.Clone(name)] = struct{}{}
			}
		}
	}
	for _, list := range [][]source{b.bodies, b.writeSources} {
		for i := range list {
			s := &list[i]
			if add(&s.code.effect); s.code.templates || s.code.effect.dynamic || b.functions[s.name].dynamic || b.writeEffects[s.name].dynamic {
				add(&s.strings.effect)
			}
		}
	}
	for i := range b.queries {
		add(&b.queries[i].code.effect)
	}
	b.settings = slices.Sorted(maps.Keys(names))
}
