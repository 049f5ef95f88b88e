package route

import "strings"

// The side effects of a Catalog's objects depend on each other. Each dependency is a rule, which
// reads the effects of some names and adds to the effect of one name. Rules run in the order of their
// dependencies, so each runs once unless it is part of a cycle. The rules of a cycle run until nothing
// changes, but at most maxRulePasses times. The work is therefore linear in the size of the sources.

// maxRulePasses is how often the rules of a cycle run before their objects are assumed to do anything.
const maxRulePasses = 64

// ruleNode is a rule or a name. A name depends on the rules that add to its effect, and a rule on the
// names that it reads. Functions, relations, operators and types share one name space here.
type ruleNode struct {
	dependsOn []*ruleNode
	run       func() // nil for a name
	giveUp    func() // gives the rule's object the worst effect
	time      int    // when a rule last ran, or a name last changed; 0 if never

	index, low int // for Tarjan's algorithm; 0 before the node is visited
	assigned   bool
}

type ruleGraph struct {
	names   map[string]*ruleNode
	rules   []*ruleNode
	clock   int
	runs    int  // how many times a rule has run
	restart bool // an input of all rules has changed
}

func (g *ruleGraph) name(name string) *ruleNode {
	if g.names[name] == nil {
		g.names[name] = new(ruleNode)
	}
	return g.names[name]
}

func (g *ruleGraph) add(output string, run, giveUp func(), inputs ...[]string) {
	r := &ruleNode{run: run, giveUp: giveUp}
	for _, list := range inputs {
		for _, input := range list {
			r.dependsOn = append(r.dependsOn, g.name(input))
		}
	}
	out := g.name(output)
	out.dependsOn, g.rules = append(out.dependsOn, r), append(g.rules, r)
}

// markChanged makes the rules that read the name run again.
func (g *ruleGraph) markChanged(name string) {
	if n := g.names[name]; n != nil {
		n.time = g.clock
	}
}

// isDue reports whether the rule has not run since one of its inputs changed.
func (r *ruleNode) isDue() bool {
	for _, input := range r.dependsOn {
		if input.time >= r.time {
			return true
		}
	}
	return r.time == 0
}

// components returns the rules by strongly connected component. A component follows those that it
// depends on, and its rules are in depth-first postorder, which needs the fewest passes.
func (g *ruleGraph) components() (all [][]*ruleNode) {
	type frame struct {
		*ruleNode
		next, finished int
	}
	var stack []frame // not recursive, because a tenant decides how deep the dependencies are
	var finished []*ruleNode
	count := 0
	visit := func(n *ruleNode) {
		count++
		n.index, n.low = count, count
		stack = append(stack, frame{ruleNode: n, finished: len(finished)})
	}
	for _, root := range g.rules {
		if root.index == 0 {
			visit(root)
		}
		for len(stack) > 0 {
			f := &stack[len(stack)-1]
			if f.next < len(f.dependsOn) {
				if n := f.dependsOn[f.next]; n.index == 0 {
					visit(n)
				} else if f.next++; !n.assigned {
					f.low = min(f.low, n.low)
				}
				continue
			}
			stack, finished = stack[:len(stack)-1], append(finished, f.ruleNode)
			if f.low != f.index {
				continue
			}
			var rules []*ruleNode
			for _, n := range finished[f.finished:] {
				if n.assigned = true; n.run != nil {
					rules = append(rules, n)
				}
			}
			if finished = finished[:f.finished]; rules != nil {
				all = append(all, rules)
			}
		}
	}
	return all
}

// settle runs the rules of one component until none is due.
func (g *ruleGraph) settle(rules []*ruleNode) {
	for range maxRulePasses {
		before := g.runs
		for _, r := range rules {
			if r.isDue() {
				g.clock++
				g.runs++
				r.time = g.clock
				r.run()
			}
		}
		if g.runs == before {
			return
		}
	}
	for _, r := range rules {
		r.giveUp()
	}
}

// propagateEffects adds to each object the side effects of the objects that it uses.
func (b *catalogBuilder) propagateEffects() {
	g := &b.rules
	g.names = make(map[string]*ruleNode)
	b.addRules()
	components := g.components()
	// The effects that stand for all expressions, types or relations have no names. They change only
	// a few times.
	for changed := true; changed; {
		for _, rules := range components {
			g.settle(rules)
		}
		before := b.anyType
		g.clock++
		b.propagateImplicitTypeEffects()
		if b.native && !b.lastingRelations && (hasLasting(b.relations) || hasLasting(b.writeEffects)) {
			b.lastingRelations, g.restart = true, true
		}
		if changed = g.restart || b.anyType != before; g.restart {
			g.restart = false
			for _, r := range g.rules {
				r.time = 0
			}
		}
	}
}

func hasLasting(table map[string]effect) bool {
	for _, e := range table {
		if e.lasting {
			return true
		}
	}
	return false
}

func (b *catalogBuilder) addRules() {
	add := func(output, schema string, table map[string]effect, run func(), inputs ...[]string) {
		b.rules.add(output, run, func() { b.mergeEffect(table, output, unanalyzedEffect.inSchema(schema)) }, inputs...)
	}
	for i := range b.bodies {
		s := &b.bodies[i]
		add(s.name, s.schema, b.functions, func() { b.applyFunctionSource(s) }, s.code.words, s.code.operators, s.strings.words, s.strings.operators)
	}
	for i := range b.writeSources {
		s := &b.writeSources[i]
		add(s.name, s.schema, b.writeEffects, func() { b.addWriteEffect(s.name, b.effectOfSource(s, new(budget)).inSchema(s.schema)) },
			s.code.words, s.code.operators, s.strings.words, s.strings.operators)
	}
	for i := range b.queries {
		q, table := &b.queries[i], b.relations
		if q.row[colKind] == "domain" {
			table = b.types
		}
		add(q.row[colName], q.row[colDetail], table, func() { b.applyDefinitionQuery(q) }, q.code.words, q.code.operators, []string{"set_config"})
	}
	for _, row := range b.links {
		input, output, table := row[colDetail], row[colName], b.types
		switch row[colKind] {
		case "inherits", "cascades":
			input, output, table = output, input, b.relations
		case "plans":
			table = b.relations
		case "signature":
			table = b.functions
		case "operator", "operand":
			table = b.operators
			if row[colKind] == "operator" && row[colText] != "" { // any expression may use an operator of this name
				b.rules.add("\x00"+output, func() { b.addEffectToAllExpressions(b.operators[output], ReasonOperator) }, func() {}, []string{output})
			}
		case "cast":
			for alias := range strings.FieldsSeq(typeAliases[output]) {
				add(alias, "", table, func() { b.propagateCastEffect(row, alias) }, []string{input})
			}
		}
		if input == "" { // no function, which must not depend on the event triggers that have this name
			add(output, "", table, func() { b.propagateEffectAlongDependency(row) })
		} else {
			add(output, "", table, func() { b.propagateEffectAlongDependency(row) }, []string{input})
		}
	}
}

func (b *catalogBuilder) applyFunctionSource(s *source) {
	e := b.effectOfSource(s, new(budget))
	b.recordIfSourceWrites(s, e)
	e.hiddenReads = b.mayReadTables(&s.code)
	if s.definer && e.scopedPin != PinNone {
		e.schemas = anySchema
	}
	b.mergeEffect(b.functions, s.name, e.inSchema(s.schema))
}

// applyDefinitionQuery gives a view, a table with a policy or a domain the side effects of its query.
func (b *catalogBuilder) applyDefinitionQuery(q *definitionQuery) {
	row, catalog := q.row, b.Catalog
	if row[colKind] == "domain" {
		catalog = b.catalogIgnoringReadOnlyVolatile(q.code.calls)
	}
	e := unanalyzedEffect // the names that the query depends on are not all known
	if q.code.effect.pin&PinUnread == 0 && len(q.code.operators) < maxOperators {
		class := classifyDefinitionQuery(row[colText], catalog)
		e = effect{
			reason: class.Reason, pin: class.Pin &^ class.ScopedPin, scopedPin: class.ScopedPin, schemas: class.PinSchemas,
			frees: class.Frees, schema: class.Schema, sets: class.Sets, reads: class.Reads,
			prepared: class.Prepared != PreparedNone, currval: class.unscopedPins()&PinSequence != 0, timed: class.Timed || q.code.effect.timed,
			userCode: class.RunsUserCode(), lasting: class.Lasting, dynamic: class.Dynamic, temporary: class.Temporary, unreplicated: class.Unreplicated,
			hiddenReads: !class.Footprint.Known,
		}
	}
	if e = e.inSchema(row[colDetail]); row[colKind] == "domain" {
		b.addConversionEffect(row[colName], e)
	} else {
		b.mergeEffectWithReason(b.relations, row[colName], e, ReasonRelation)
	}
}
