package route

import (
	"encoding/binary"
	"strings"
)

// PostgreSQL calls some functions that a statement does not name: domain constraints, casts, the
// operators that implement IN, CASE and ORDER BY, and support functions of operator classes. Each
// is called only for values of certain types. Its side effects are therefore recorded under the
// name of that type. They are also attributed to the tables and types that contain the type, and to
// the functions and operators that return it.
//
// Such code for built-in types can run in any statement, so its side effects are stored separately,
// in Catalog.everywhere.

// typeAliases are the words that the grammar accepts for built-in types.
var typeAliases = map[string]string{
	"bool": "boolean", "int2": "smallint", "int4": "int integer", "int8": "bigint", "float4": "real float",
	"float8": "double float", "numeric": "decimal dec", "bpchar": "character char nchar", "varchar": "character char nchar",
	"varbit": "bit", "timestamptz": "timestamp", "timetz": "time",
}

// convertByArgument are the functions that convert to a type whose name or OID is an argument.
var convertByArgument = []string{"pg_input_is_valid", "pg_input_error_info", "array_in", "record_in", "domain_in", "range_in", "multirange_in"}

// propagateTypeEffect copies side effects between a type and a function, operator or other type, as
// described by one result row of catalog_types.sql.
func (b *catalogBuilder) propagateTypeEffect(row []string) {
	switch row[colKind] {
	// values of the type in colName may implicitly call the function in colDetail, whose volatility
	// is in colMark
	case "carries":
		if row[colMark] == "p" { // the planner calls the function, which cannot change a result
			b.addTypeEffect(row[colName], b.functions[row[colDetail]].forIsolation())
			return
		}
		b.addTypeEffect(row[colName], b.effectOfImplementingFunction(row))
	// colName is the target type; colText is pg_cast.castcontext, followed by "b" if the type is
	// built in
	case "cast":
		b.propagateCastEffect(row, row[colName])
	case "operator": // row[colText] is not empty if the operator may be used implicitly
		e := b.effectOfImplementingFunction(row)
		if _, builtin := fallbackCatalog.operators[row[colName]]; builtin || row[colText] != "" {
			e = b.ignoreVolatileIfSourceIsReadOnly(row[colDetail], e)
		}
		b.mergeEffectWithReason(b.operators, row[colName], e, ReasonOperator)
	case "support": // a support function of an operator class, called to sort, group and compare
		b.addEffectToAllExpressions(b.ignoreVolatileIfSourceIsReadOnly(row[colDetail], b.effectOfImplementingFunction(row)), ReasonOperator)
	case "uses": // the type row[colName] contains the type row[colDetail]
		b.addTypeEffect(row[colName], b.types[row[colDetail]].orNoEffect())
		b.mergeEffectWithReason(b.conversions, row[colName], b.conversions[row[colDetail]].orNoEffect(), ReasonType)
		if b.Has(row[colName]) { // a view, a rule or a foreign key may write the table
			b.addWriteEffect(row[colName], b.types[row[colName]].orNoEffect())
		}
	case "signature": // a function takes or returns the type row[colDetail]
		b.mergeEffectWithReason(b.functions, row[colName], b.effectOfTypeUse(row), ReasonType)
		if b.functions[row[colName]].userCode && b.types[row[colDetail]].hiddenReads { // the function's source may operate on the argument
			b.mergeEffect(b.functions, row[colName], hiddenReads)
		}
	case "operand": // an operator takes or returns the type row[colDetail]
		b.mergeEffectWithReason(b.operators, row[colName], b.effectOfTypeUse(row), ReasonOperator)
	}
}

// propagateCastEffect records the side effects of a cast under one name of its target type.
func (b *catalogBuilder) propagateCastEffect(row []string, name string) {
	e := b.effectOfImplementingFunction(row)
	if strings.HasSuffix(row[colText], "b") {
		e = b.ignoreVolatileIfSourceIsReadOnly(row[colDetail], e)
	}
	b.addConversionEffect(name, e)
	switch row[colText] {
	case "ib":
		b.addEffectToAllExpressions(e, ReasonType)
	case "ab":
		b.anyWriteRunsCode = true
	}
}

// effectOfTypeUse returns the side effects that a function or operator inherits from the type in
// the catalog row. For an argument type, these are the side effects of converting a value to that
// type.
func (b *catalogBuilder) effectOfTypeUse(row []string) effect {
	if row[colText] == "result" {
		return b.types[row[colDetail]].orNoEffect()
	}
	return b.conversions[row[colDetail]].orNoEffect()
}

// effectOfImplementingFunction returns the side effects of the function that implements the cast, operator or
// operator class in a catalog row. The row omits the function's name if the function is trusted
// like a built-in one. The mark "r" stands for input and output functions that may read tables.
func (b *catalogBuilder) effectOfImplementingFunction(row []string) effect {
	e := volatilityEffect(row[colMark], ReasonVolatile).merge(b.functions[row[colDetail]].orNoEffect())
	e.userCode = e.userCode || row[colMark] == "v"
	e.hiddenReads = e.hiddenReads || row[colMark] == "r" || row[colMark] == "v" && b.sources[row[colDetail]] == nil
	return e
}

// writingWords lists the words that SQL and PL/pgSQL code needs in order to write or lock. Code
// without any of them can do so only through the functions that it calls.
var writingWords = strings.Fields(`insert update delete merge truncate copy lock share notify call do grant revoke comment
	security refresh reindex cluster analyze analyse vacuum checkpoint import reassign`)

// ignoreVolatileIfSourceIsReadOnly returns e, the effect of a function, but ignores the function's VOLATILE
// marking if its source shows no write. It is used for functions that almost any statement might
// call implicitly. VOLATILE is the default, so it says little. A source with an exception handler
// does not qualify, because the handler could hide that a follower has refused a write.
func (b *catalogBuilder) ignoreVolatileIfSourceIsReadOnly(function string, e effect) effect {
	if e.reason == ReasonVolatile && b.sources[function] != nil && !b.withoutSource[function] && !b.sourceWrites[function] {
		e.reason = ReasonRead
	}
	return e
}

// recordIfSourceWrites records whether the source of a function, whose effect is e, may write.
func (b *catalogBuilder) recordIfSourceWrites(s *source, e effect) {
	if !b.sourceWrites[s.name] && (e.reason != ReasonRead || s.code.catches || s.code.hasAnyWord(writingWords)) {
		b.sourceWrites[s.name] = true
		b.rules.markChanged(s.name)
	}
}

// catalogIgnoringReadOnlyVolatile returns a copy of the Catalog that has only the given functions. In the copy, a
// VOLATILE function counts as a read if its source shows no write.
func (b *catalogBuilder) catalogIgnoringReadOnlyVolatile(functions []string) *Catalog {
	c := *b.Catalog
	c.functions = make(map[string]effect)
	for _, function := range append([]string{"set_config"}, functions...) { // add set_config, which the analysis of source code does not list as a call
		if e, ok := b.functions[function]; ok {
			c.functions[function] = b.ignoreVolatileIfSourceIsReadOnly(function, e)
		}
	}
	return &c
}

// addTypeEffect records side effects that a statement may have when it uses a value of the type.
func (b *catalogBuilder) addTypeEffect(typ string, e effect) {
	b.mergeEffectWithReason(b.types, typ, e, ReasonType)
}

// addConversionEffect records an effect of converting a value to the type.
func (b *catalogBuilder) addConversionEffect(typ string, e effect) {
	b.addTypeEffect(typ, e)
	b.mergeEffectWithReason(b.conversions, typ, e, ReasonType)
}

// addEffectToAllExpressions records an effect that any expression may have.
func (b *catalogBuilder) addEffectToAllExpressions(e effect, r Reason) {
	if e.reason != ReasonRead {
		e.reason = r
	}
	e = b.everywhere.merge(effect{reason: e.reason, uses: e.uses, userCode: e.userCode, lasting: e.lasting, hiddenReads: e.hiddenReads})
	if e != b.everywhere {
		b.everywhere = e
		b.rules.restart = true
	}
}

// propagateImplicitTypeEffects combines the side effects of all types. It attributes the result to
// functions such as pg_input_is_valid, which convert to a type that is chosen by an argument.
func (b *catalogBuilder) propagateImplicitTypeEffects() {
	for _, e := range b.types {
		b.anyType = b.anyType.merge(e)
	}
	for _, function := range convertByArgument {
		if _, ok := b.functions[function]; ok {
			b.mergeEffectWithReason(b.functions, function, b.anyType, ReasonType)
		}
	}
}

// firstUserOID is FirstNormalObjectId in access/transam.h.
const firstUserOID = 16384

// ApplyParameterTypes updates the classification of a prepared statement with the side effects of
// the parameter types that its Parse message declares. The second argument is the rest of that
// message after the SQL text. The Catalog does not know type OIDs, so a user-defined type is
// assumed to have the side effects of all types together.
func (c *Catalog) ApplyParameterTypes(class *Class, types []byte) {
	if !c.HasCodeForParameters(types) {
		return
	}
	if c.anyType.reason != ReasonRead && (class.Kind == Read || class.SetsOnly || class.Reason == ReasonCursor) {
		class.Kind, class.Reason, class.SetsOnly = Write, ReasonType, false
	}
	class.UserCode = class.UserCode || c.anyType.userCode
	class.Lasting = class.Lasting || c.anyType.lasting
	if c.anyType.hiddenReads || c.anyType.reason != ReasonRead {
		class.Footprint = Footprint{}
	}
}

// HasCodeForParameters reports whether the parameter types of a Parse message may run user-defined
// code, such as a domain constraint. If not, ApplyParameterTypes has no effect.
func (c *Catalog) HasCodeForParameters(types []byte) bool {
	if c == nil || len(c.types) == 0 || len(types) < 2 {
		return false
	}
	for oids := types[2:]; len(oids) >= 4; oids = oids[4:] {
		if binary.BigEndian.Uint32(oids) >= firstUserOID {
			return true
		}
	}
	return false
}
