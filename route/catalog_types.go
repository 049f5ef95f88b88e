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

// linkType passes an effect along one row of catalog_types.sql.
func (b *builder) linkType(row []string) {
	switch row[what] {
	case "carries": // name: a type; mark and detail: the volatility and name of a function
		b.addToType(row[name], b.effectOfCall(row))
	case "cast": // name: the target type; text: castcontext, and b if the type is built in
		b.linkCast(row)
	case "operator": // text: why it is used without being written
		e := b.effectOfCall(row)
		if _, builtin := bare.operators[row[name]]; builtin || row[text] != "" {
			e = b.judgeBySource(row[detail], e)
		}
		b.bad(b.operators, row[name], e, ReasonOperator)
		if row[text] != "" {
			b.addEverywhere(b.operators[row[name]], ReasonOperator)
		}
	case "support": // of an operator class: called to sort, group and compare
		b.addEverywhere(b.judgeBySource(row[detail], b.effectOfCall(row)), ReasonOperator)
	case "uses": // name contains the type detail
		b.addToType(row[name], b.types[row[detail]].orPlain())
		b.bad(b.conversions, row[name], b.conversions[row[detail]].orPlain(), ReasonType)
		if b.Has(row[name]) { // a view, a rule or a foreign key may write it
			b.leaves(row[name], b.types[row[name]].orPlain())
		}
	case "signature": // a function takes or returns the type detail
		b.bad(b.functions, row[name], b.effectOfUse(row), ReasonType)
		if b.functions[row[name]].userCode && b.types[row[detail]].hiddenReads { // its source works on the argument
			b.join(b.functions, row[name], hiddenReads)
		}
	case "operand": // an operator does
		b.bad(b.operators, row[name], b.effectOfUse(row), ReasonOperator)
	}
}

func (b *builder) linkCast(row []string) {
	e := b.effectOfCall(row)
	if strings.HasSuffix(row[text], "b") {
		e = b.judgeBySource(row[detail], e)
	}
	b.addConversion(row[name], e)
	for alias := range strings.FieldsSeq(typeAliases[row[name]]) {
		b.addConversion(alias, e)
	}
	switch row[text] {
	case "ib":
		b.addEverywhere(e, ReasonType)
	case "ab":
		b.anyWriteRunsCode = true
	}
}

// effectOfUse returns the effect of taking or returning a type. An argument may be converted to it.
func (b *builder) effectOfUse(row []string) effect {
	if row[text] == "result" {
		return b.types[row[detail]].orPlain()
	}
	return b.conversions[row[detail]].orPlain()
}

// effectOfCall returns the effect of the function of a cast, an operator or an operator class. The
// row names no function if it is trusted like a built-in one.
func (b *builder) effectOfCall(row []string) effect {
	e := marked(row[mark], ReasonVolatile).and(b.functions[row[detail]].orPlain())
	e.userCode = e.userCode || row[mark] == "v"
	e.hiddenReads = e.hiddenReads || row[mark] == "v" && b.sources[row[detail]] == nil
	return e
}

// writingWords are words without which SQL and PL/pgSQL neither write nor lock, except through the
// functions that they call.
var writingWords = strings.Fields(`insert update delete merge truncate copy lock share notify call do grant revoke comment
	security refresh reindex cluster analyze analyse vacuum checkpoint import reassign`)

// judgeBySource returns e, the effect of a function that unrelated statements may appear to call.
// VOLATILE is the default, so the mark does not count if the source shows no write. The source must
// have no exception handler, which could hide that a follower has refused a write.
func (b *builder) judgeBySource(function string, e effect) effect {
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

// judgingBySource returns a Catalog that knows only these functions, as judgeBySource sees them.
func (b *builder) judgingBySource(functions []string) *Catalog {
	c := *b.Catalog
	c.functions = make(map[string]effect)
	for _, function := range append([]string{"set_config"}, functions...) { // body.calls leaves that one out
		if e, ok := b.functions[function]; ok {
			c.functions[function] = b.judgeBySource(function, e)
		}
	}
	return &c
}

// addToType records an effect that a value of the type may have.
func (b *builder) addToType(typ string, e effect) {
	b.bad(b.types, typ, e, ReasonType)
}

// addConversion records an effect of converting a value to the type.
func (b *builder) addConversion(typ string, e effect) {
	b.addToType(typ, e)
	b.bad(b.conversions, typ, e, ReasonType)
}

// addEverywhere records an effect that any expression may have.
func (b *builder) addEverywhere(e effect, r Reason) {
	if e.reason != ReasonRead {
		e.reason = r
	}
	e = b.everywhere.and(effect{reason: e.reason, timed: e.timed, userCode: e.userCode, hiddenReads: e.hiddenReads})
	if e != b.everywhere {
		b.everywhere = e
		b.joined = append(b.joined, "") // it concerns every query
		b.changed = true
	}
}

// linkUnnamedTypes records what a type may do that a statement does not name.
func (b *builder) linkUnnamedTypes() {
	for _, e := range b.types {
		b.anyType = b.anyType.and(e)
	}
	for _, function := range convertByArgument {
		if _, ok := b.functions[function]; ok {
			b.bad(b.functions, function, b.anyType, ReasonType)
		}
	}
}

// firstUserOID is FirstNormalObjectId in access/transam.h.
const firstUserOID = 16384

// ApplyParameterTypes adds to the class of a prepared statement the effects of the parameter types
// that its Parse message declares. types is the rest of that message after the text. The Catalog does
// not know OIDs, so any user-defined type counts as the worst one.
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
