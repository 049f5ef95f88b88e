package route

import (
	"encoding/binary"
	"slices"
	"strings"
)

// PostgreSQL calls some functions that a statement does not name: domain constraints, casts, the
// operators behind IN, CASE and ORDER BY, and support functions of operator classes. Each is called
// only for values of certain types. Its effect is therefore recorded under the name of that type, and
// passed on to whatever can bring such a value into a statement: tables and types that contain the
// type, and functions and operators that return it.
//
// Code for built-in types can run in any statement. Its effect is Catalog.everywhere.

// typeAliases are the words that the grammar accepts for built-in types.
var typeAliases = map[string]string{
	"bool": "boolean", "int2": "smallint", "int4": "int integer", "int8": "bigint", "float4": "real float",
	"float8": "double float", "numeric": "decimal dec", "bpchar": "character char nchar", "varchar": "character char nchar",
	"varbit": "bit", "timestamptz": "timestamp", "timetz": "time",
}

// convertByArgument are the functions that convert to a type whose name or OID is an argument.
var convertByArgument = []string{"pg_input_is_valid", "pg_input_error_info", "array_in", "record_in", "domain_in", "range_in", "multirange_in"}

// propagateTypeEffect propagates an effect along one row of catalog_types.sql.
func (b *builder) propagateTypeEffect(row []string) {
	switch row[colKind] {
	case "carries": // the name column is a type; the mark and detail columns are the volatility and name of a function
		b.addTypeEffect(row[colName], b.effectOfCall(row))
	case "cast": // the name column is the target type; the text column is castcontext, plus "b" if the type is built in
		b.propagateCastEffect(row)
	case "operator": // the text column says why the operator is used implicitly, if it is
		e := b.effectOfCall(row)
		if _, builtin := fallbackCatalog.operators[row[colName]]; builtin || row[colText] != "" {
			e = b.refineEffectFromSource(row[colDetail], e)
		}
		b.mergeEffectWithReason(b.operators, row[colName], e, ReasonOperator)
		if row[colText] != "" {
			b.addGlobalEffect(b.operators[row[colName]], ReasonOperator)
		}
	case "support": // a support function of an operator class, called to sort, group and compare
		b.addGlobalEffect(b.refineEffectFromSource(row[colDetail], b.effectOfCall(row)), ReasonOperator)
	case "uses": // the type in the name column contains the type in the detail column
		b.addTypeEffect(row[colName], b.types[row[colDetail]].orNoEffect())
		b.mergeEffectWithReason(b.conversions, row[colName], b.conversions[row[colDetail]].orNoEffect(), ReasonType)
		if b.Has(row[colName]) { // a view, a rule or a foreign key may write the table
			b.addWriteEffect(row[colName], b.types[row[colName]].orNoEffect())
		}
	case "signature": // a function takes or returns the type in the detail column
		b.mergeEffectWithReason(b.functions, row[colName], b.effectOfTypeUse(row), ReasonType)
		if b.functions[row[colName]].userCode && b.types[row[colDetail]].hiddenReads { // the function's source may operate on the argument
			b.mergeEffect(b.functions, row[colName], hiddenReads)
		}
	case "operand": // an operator takes or returns the type in the detail column
		b.mergeEffectWithReason(b.operators, row[colName], b.effectOfTypeUse(row), ReasonOperator)
	}
}

func (b *builder) propagateCastEffect(row []string) {
	e := b.effectOfCall(row)
	if strings.HasSuffix(row[colText], "b") {
		e = b.refineEffectFromSource(row[colDetail], e)
	}
	b.addConversionEffect(row[colName], e)
	for alias := range strings.FieldsSeq(typeAliases[row[colName]]) {
		b.addConversionEffect(alias, e)
	}
	switch row[colText] {
	case "ib":
		b.addGlobalEffect(e, ReasonType)
	case "ab":
		b.anyWriteRunsCode = true
	}
}

// effectOfTypeUse returns the effect on a function or operator of taking or returning the row's type.
// It includes the effect of converting an argument to that type.
func (b *builder) effectOfTypeUse(row []string) effect {
	if row[colText] == "result" {
		return b.types[row[colDetail]].orNoEffect()
	}
	return b.conversions[row[colDetail]].orNoEffect()
}

// effectOfCall returns the effect of the function that implements a cast, an operator or an
// operator class. If that function is trusted like a built-in one, the row names no function.
func (b *builder) effectOfCall(row []string) effect {
	e := volatilityEffect(row[colMark], ReasonVolatile).merge(b.functions[row[colDetail]].orNoEffect())
	e.userCode = e.userCode || row[colMark] == "v"
	e.hiddenReads = e.hiddenReads || row[colMark] == "v" && b.sources[row[colDetail]] == nil
	return e
}

// writingWords lists the words that SQL and PL/pgSQL code needs in order to write or lock. Code
// without any of them can do so only through the functions that it calls.
var writingWords = strings.Fields(`insert update delete merge truncate copy lock share notify call do grant revoke comment
	security refresh reindex cluster analyze analyse vacuum checkpoint import reassign`)

// refineEffectFromSource takes e, the effect of a function that unrelated statements may appear to call,
// and removes the effect of VOLATILE if the function's source shows no write. VOLATILE is the
// default, so it says little. The source must have no exception handler, because a handler could
// hide that a follower has refused a write.
func (b *builder) refineEffectFromSource(function string, e effect) effect {
	if e.reason != ReasonVolatile || b.sources[function] == nil || b.withoutSource[function] {
		return e
	}
	writes := func(word string) bool { return slices.Contains(writingWords, word) }
	for _, body := range b.sources[function] {
		if body.code.catches || b.effectOf(body).reason != ReasonRead || slices.ContainsFunc(body.code.words, writes) {
			return e
		}
	}
	e.reason = ReasonRead
	return e
}

// refinedCatalog returns a Catalog that has only the given functions, with their effects from
// refineEffectFromSource.
func (b *builder) refinedCatalog(functions []string) *Catalog {
	c := *b.Catalog
	c.functions = make(map[string]effect)
	for _, function := range append([]string{"set_config"}, functions...) { // sourceFacts.calls omits set_config
		if e, ok := b.functions[function]; ok {
			c.functions[function] = b.refineEffectFromSource(function, e)
		}
	}
	return &c
}

// addTypeEffect records an effect that a value of the type may have.
func (b *builder) addTypeEffect(typ string, e effect) {
	b.mergeEffectWithReason(b.types, typ, e, ReasonType)
}

// addConversionEffect records an effect of converting a value to the type.
func (b *builder) addConversionEffect(typ string, e effect) {
	b.addTypeEffect(typ, e)
	b.mergeEffectWithReason(b.conversions, typ, e, ReasonType)
}

// addGlobalEffect records an effect that any expression may have.
func (b *builder) addGlobalEffect(e effect, r Reason) {
	if e.reason != ReasonRead {
		e.reason = r
	}
	e = b.everywhere.merge(effect{reason: e.reason, timed: e.timed, userCode: e.userCode, hiddenReads: e.hiddenReads})
	if e != b.everywhere {
		b.everywhere = e
		b.changedNames = append(b.changedNames, "") // recording the empty name as changed forces every query to be classified again
		b.changed = true
	}
}

// propagateImplicitTypeEffects combines the effects of all types, and gives the result to the functions that
// take a type as an argument.
func (b *builder) propagateImplicitTypeEffects() {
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

// ApplyParameterTypes adds to the class of a prepared statement the effects of the parameter types
// that its Parse message declares. The types argument is the rest of that message after the SQL
// text. The Catalog does not know OIDs, so any user-defined type is assumed to have the effects of
// all types.
func (c *Catalog) ApplyParameterTypes(class *Class, types []byte) {
	if !c.HasCodeForParameters(types) {
		return
	}
	if c.anyType.reason != ReasonRead && (class.Kind == Read || class.SetsOnly || class.Reason == ReasonCursor) {
		class.Kind, class.Reason, class.SetsOnly = Write, ReasonType, false
	}
	class.UserCode = class.UserCode || c.anyType.userCode
	if c.anyType.hiddenReads || c.anyType.reason != ReasonRead {
		class.Footprint = Footprint{}
	}
}

// HasCodeForParameters reports whether ApplyParameterTypes may change a class.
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
