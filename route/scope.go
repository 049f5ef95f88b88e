package route

import (
	"maps"
	"slices"
	"strings"
)

// A name stands for all objects with that name, so one tenant's view or function adds its side effects
// to another tenant's. Most of those only cost a query or a reset. But a pin that the server cannot
// confirm holds a connection for good. Such a pin is therefore recorded with the private schema (one
// that PUBLIC cannot use) of the object that causes it, and the session asks the server whether its
// role can use that schema.
//
// A role also reaches a private object through objects in other schemas. A view, a trigger or a type
// is bound to the object by its OID: the private schema is then exposed through the other schema. A
// SECURITY DEFINER function may resolve its names in any schema, so it takes over their pins.

// scopablePins are the pins that the server cannot confirm.
const scopablePins = PinSetting | PinLibrary | PinBackend | PinUnread | PinIdentity

// anySchema is the list of schemas of a pin that applies to every role.
const anySchema = "*"

// unionOfSchemas merges two lists of schema OIDs, which have the form of Class.Sets.
func unionOfSchemas(a, b string) string {
	if a == anySchema || b == anySchema {
		return anySchema
	}
	if both := Union(a, b); len(both) <= MaxSettingsLen {
		return both
	}
	return anySchema
}

// inSchema returns the effect of an object that has the effect e and is in the given schema, which is
// "" if it is not private.
func (e effect) inSchema(schema string) effect {
	pins := e.pin & scopablePins
	if e.currval {
		pins |= PinSequence
	}
	if schema == "" || pins == PinNone && e.schemas != anySchema {
		return e
	}
	if e.schemas == anySchema {
		e.schemas = ""
	}
	e.pin, e.currval, e.scopedPin, e.schemas = e.pin&^pins, false, e.scopedPin|pins, unionOfSchemas(e.schemas, schema)
	return e
}

// unscopedPins returns the pins that apply to every role, with PinSequence for Currval.
func (c *Class) unscopedPins() Pin {
	if c.Currval {
		return (c.Pin | PinSequence) &^ c.ScopedPin
	}
	return c.Pin &^ c.ScopedPin
}

func (w *sqlClassifier) addScopedPins(pins Pin, schemas string) {
	if schemas == anySchema {
		w.class.ScopedPin &^= pins
	} else {
		w.class.ScopedPin |= pins &^ w.class.unscopedPins()
		w.class.PinSchemas = w.mergeSettings(w.class.PinSchemas, schemas)
	}
	w.class.Pin |= pins &^ PinSequence
	w.class.Currval = w.class.Currval || pins&PinSequence != 0
}

// schemaGraph records through which schemas the objects of each private schema can be reached.
type schemaGraph struct {
	oids    map[string]string          // the private schemas, by name
	exposed map[string]map[string]bool // by OID; "" stands for a schema that is not private
}

func (g *schemaGraph) expose(private, through string) {
	if g.exposed[private] == nil {
		g.exposed[private] = make(map[string]bool)
	}
	g.exposed[private][through] = true
}

// exposeQualifiers records that code in a schema is bound to the private schemas that it names. The
// server prints a definition with the schemas of all objects that are not in search_path.
func (g *schemaGraph) exposeQualifiers(code *codeAnalysis, schema string) {
	for _, name := range code.qualifiers {
		if private, ok := g.oids[name]; ok {
			g.expose(private, schema)
		}
	}
}

// closure returns the schemas in the list, and all through which they are exposed.
func (g *schemaGraph) closure(list string) string {
	seen := make(map[string]bool)
	queue, steps := strings.Fields(list), 0
	for ; len(queue) > 0; queue = queue[1:] {
		schema := queue[0]
		if seen[schema] {
			continue
		}
		if steps += len(schema) + len(g.exposed[schema]); schema == "" || schema == anySchema || steps > MaxSettingsLen {
			return anySchema
		}
		seen[schema] = true
		queue = slices.AppendSeq(queue, maps.Keys(g.exposed[schema]))
	}
	return strings.Join(slices.Sorted(maps.Keys(seen)), " ")
}

// exposeSchemas adds to each scoped pin the schemas through which its object can be reached.
func (b *catalogBuilder) exposeSchemas() {
	tables := []map[string]effect{b.functions, b.relations, b.types, b.writeEffects}
	// A qualifier may just be an alias, so only those of an object that reaches a pin count.
	expose := func(name string, code *codeAnalysis, schema string) {
		if slices.ContainsFunc(tables, func(table map[string]effect) bool { return table[name].scopedPin != PinNone }) {
			b.schemas.exposeQualifiers(code, schema)
		}
	}
	for _, list := range [][]source{b.bodies, b.writeSources} {
		for i := range list {
			expose(list[i].name, &list[i].code, list[i].schema)
		}
	}
	for i := range b.queries {
		q := &b.queries[i]
		expose(q.row[colName], &q.code, q.row[colDetail])
	}
	closures := make(map[string]string)
	for _, table := range tables {
		for name, e := range table {
			if e.schemas == "" {
				continue
			}
			if closures[e.schemas] == "" {
				closures[e.schemas] = b.schemas.closure(e.schemas)
			}
			e.schemas = closures[e.schemas]
			table[name] = e
		}
	}
}
