package route

import (
	"container/heap"
	"strings"
)

// The side effects of a Catalog's objects depend on each other. Each dependency is a rule, which
// reads the effects of some names and adds to the effect of one name. Rules run in the order of their
// dependencies, so each runs once unless it is part of a cycle. There, a rule runs again whenever one
// of its names changes. An effect only grows, so it can change only a limited number of times.
//
// Names are matched in all schemas, so a cycle can include the objects of several tenants. No limit on
// it may therefore pin a session.

// maxRuleRuns is how often a rule runs before the settings of its object are no longer listed. Those
// lists are the part of an effect that can grow most often.
const maxRuleRuns = 64

// ruleNode is a rule or a name. A name depends on the rules that add to its effect, and a rule on the
// names that it reads. Functions, relations, operators and types share one name space here.
type ruleNode struct {
	dependsOn []*ruleNode

	readers []*ruleNode // the rules that read a name

	run          func() // nil for a name
	stopSettings func() // marks the rule's object as having too many settings to list
	inputs       [][]string
	due          bool // the rule has not run since one of its names changed
	runs         int
	component    int // counted from 1

	index, low int // for Tarjan's algorithm; 0 before the node is visited
	assigned   bool
}

type ruleGraph struct {
	names    map[string]*ruleNode // only the names whose effects rules can change
	rules    []*ruleNode
	settling int       // the component whose rules are running
	queue    ruleQueue // its rules that are due
	runs     int       // how many times a rule has run
	restart  bool      // an input of all rules has changed
}

func (g *ruleGraph) name(name string) *ruleNode {
	if g.names[name] == nil {
		g.names[name] = new(ruleNode)
	}
	return g.names[name]
}

func (g *ruleGraph) add(output string, run, stopSettings func(), inputs ...[]string) {
	r := &ruleNode{run: run, stopSettings: stopSettings, inputs: inputs, due: true}
	out := g.name(output)
	out.dependsOn, g.rules = append(out.dependsOn, r), append(g.rules, r)
}

// link connects each rule with the names that it reads. Most words of a source name nothing.
func (g *ruleGraph) link() {
	for _, r := range g.rules {
		for _, list := range r.inputs {
			for _, input := range list {
				if n := g.names[input]; n != nil {
					r.dependsOn, n.readers = append(r.dependsOn, n), append(n.readers, r)
				}
			}
		}
	}
}

// markChanged makes the rules that read the name run again.
func (g *ruleGraph) markChanged(name string) {
	n := g.names[name]
	if n == nil {
		return
	}
	for _, r := range n.readers {
		if !r.due && r.component == g.settling {
			heap.Push(&g.queue, r)
		}
		r.due = true
	}
}

// ruleQueue is a heap of rules. The one that has cost the least comes first, so that a rule with many
// names does not run again for each of them.
type ruleQueue []*ruleNode

func (r *ruleNode) cost() int { return r.runs * len(r.dependsOn) }

func (q ruleQueue) Len() int           { return len(q) }
func (q ruleQueue) Less(i, j int) bool { return q[i].cost() < q[j].cost() }
func (q ruleQueue) Swap(i, j int)      { q[i], q[j] = q[j], q[i] }
func (q *ruleQueue) Push(r any)        { *q = append(*q, r.(*ruleNode)) }

func (q *ruleQueue) Pop() any {
	last := len(*q) - 1
	r := (*q)[last]
	*q = (*q)[:last]
	return r
}

// components returns the rules by strongly connected component. A component follows those that it
// depends on, and its rules are in depth-first postorder, in which the fewest must run again.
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
					rules, n.component = append(rules, n), len(all)+1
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
	g.settling = rules[0].component
	for _, r := range rules {
		g.runIfDue(r)
	}
	for len(g.queue) > 0 {
		g.runIfDue(heap.Pop(&g.queue).(*ruleNode))
	}
	g.settling = 0
}

func (g *ruleGraph) runIfDue(r *ruleNode) {
	if !r.due {
		return
	}
	r.due = false
	g.runs++
	if r.runs++; r.runs == maxRuleRuns {
		r.stopSettings()
	}
	r.run()
}

// propagateEffects adds to each object the side effects of the objects that it uses.
func (b *catalogBuilder) propagateEffects() {
	g := &b.rules
	g.names = make(map[string]*ruleNode)
	b.addRules()
	for _, function := range convertByArgument { // changed by propagateImplicitTypeEffects
		g.name(function)
	}
	g.link()
	components := g.components()
	// The effects that stand for all expressions, types or relations have no names. They change only
	// a few times.
	for changed := true; changed; {
		for _, rules := range components {
			g.settle(rules)
		}
		before := b.anyType
		b.propagateImplicitTypeEffects()
		if b.native && !b.lastingRelations && (hasLasting(b.relations) || hasLasting(b.writeEffects)) {
			b.lastingRelations, g.restart = true, true
		}
		if changed = g.restart || b.anyType != before; g.restart {
			g.restart = false
			for _, r := range g.rules {
				r.due = true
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
	add := func(output string, table map[string]effect, run func(), inputs ...[]string) {
		b.rules.add(output, run, func() {
			if e := table[output]; e.sets != "" || e.reads != "" {
				b.mergeEffect(table, output, effect{reason: ReasonRead, manySettings: true})
			}
		}, inputs...)
	}
	for i := range b.bodies {
		s := &b.bodies[i]
		add(s.name, b.functions, func() { b.applyFunctionSource(s) }, s.code.words, s.code.operators, s.strings.words, s.strings.operators)
	}
	for i := range b.writeSources {
		s := &b.writeSources[i]
		add(s.name, b.writeEffects, func() { b.addWriteEffect(s.name, b.effectWithImplicitCalls(s).inSchema(s.schema)) },
			s.code.words, s.code.operators, s.strings.words, s.strings.operators)
	}
	for i := range b.queries {
		q, table := &b.queries[i], b.relations
		if q.row[colKind] == "domain" {
			table = b.types
		}
		add(q.row[colName], table, func() { b.applyDefinitionQuery(q) }, q.code.words, q.code.operators, []string{"set_config"})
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
				add(alias, table, func() { b.propagateCastEffect(row, alias) }, []string{input})
			}
		}
		if input == "" { // no function, which must not depend on the event triggers that have this name
			add(output, table, func() { b.propagateEffectAlongDependency(row) })
		} else {
			add(output, table, func() { b.propagateEffectAlongDependency(row) }, []string{input})
		}
	}
}

func (b *catalogBuilder) applyFunctionSource(s *source) {
	e := b.effectWithImplicitCalls(s)
	b.recordIfSourceWrites(s, e)
	e.hiddenReads = b.mayReadTables(&s.code)
	if s.definer && e.scopedPin != PinNone {
		e.schemas = anySchema
	}
	b.mergeEffect(b.functions, s.name, e.inSchema(s.schema))
}

// effectWithImplicitCalls is effectOfSource with effectOfImplicitCalls.
func (b *catalogBuilder) effectWithImplicitCalls(s *source) effect {
	e := b.effectOfSource(s, new(budget)).merge(b.effectOfImplicitCalls(&s.code))
	if s.code.templates {
		e = e.merge(b.effectOfImplicitCalls(&s.strings))
	}
	return e
}

// effectOfImplicitCalls returns where code must run because of the functions that it may reach through
// operators, types and column notation, and whether those are user code. It leaves out their session state,
// because one tenant's operator matches nearly all code of the others by name.
func (b *catalogBuilder) effectOfImplicitCalls(code *codeAnalysis) effect {
	all, work := noEffect, budget{}
	add := func(e effect) {
		e = effect{reason: e.orNoEffect().reason, unreplicated: e.unreplicated, uses: e.uses, reads: e.reads, userCode: e.userCode}
		if !work.spendBytes(all.mergeCost(e)) {
			e.reason, e.reads = ReasonUnreadable, ""
		}
		all = all.merge(e)
	}
	for _, operator := range code.operators {
		add(b.operators[operator])
	}
	for _, word := range code.words {
		if e, ok := b.types[word]; ok {
			add(e)
		}
	}
	for _, field := range code.fields {
		if _, ok := b.columnCallable[field]; ok {
			add(b.functions[field])
		}
	}
	return all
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
			prepared: class.Prepared != PreparedNone, currval: class.unscopedPins()&PinSequence != 0, uses: class.uses() | q.code.effect.uses&usesTime,
			constants: class.Constants, locks: class.Locks, resets: class.Resets,
			userCode: class.RunsUserCode(), lasting: class.Lasting, dynamic: class.Dynamic, temporary: class.Temporary, unreplicated: class.Unreplicated,
			hiddenReads: !class.Footprint.Known,
		}
		// The reset keeps the value from the next client. Class.Nextval could pin every reader of a relation
		// with this name.
		e.nextval, e.userCode = class.Nextval, e.userCode || class.Nextval
	}
	if row[colMark] == "held" {
		e = e.merge(unknownEffect)
	}
	if e = e.inSchema(row[colDetail]); row[colKind] == "domain" {
		b.addConversionEffect(row[colName], e)
	} else {
		b.mergeEffectWithReason(b.relations, row[colName], e, ReasonRelation)
	}
}
