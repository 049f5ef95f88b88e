package route

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Cause explains to a person why a statement cannot run on a follower. It has no influence on
// routing.
type Cause struct {
	// Text names the first construct that keeps the statement on the leader, such as "view
	// orders_view uses volatile function tenant_id". It contains no literal of the statement.
	Text string
	// Remedy gives the SQL commands that would let the statement run on a follower. It is empty if
	// there are no such commands.
	Remedy string
	// OnlyReads means that the statement is a query, and that nothing it uses is known to write.
	OnlyReads bool
}

// FindCause explains why sql is classified as a write, and returns nil if it is not. The arguments
// are as for [Classify]. It is much slower than Classify.
func FindCause(sql []byte, conforming bool, c *Catalog) *Cause {
	if c == nil {
		c = fallbackCatalog
	}
	class, obstacles := c.findFollowerReadBlockers(sql, conforming, false)
	switch {
	case class.Kind != Write:
		return nil
	case class.Multi || len(obstacles) == 0 || obstacles[0].reason != class.Reason:
		return &Cause{Text: class.Reason.String()}
	}
	search := remedySearch{catalog: c, seen: make(map[object]bool)}
	search.collectFixCommands(obstacles)
	return &Cause{Text: replaceUnprintable(c.describeBlocker(obstacles[0], maxCauseDepth)), Remedy: replaceUnprintable(search.fixCommandsText()), OnlyReads: !search.writes}
}

// object is a function, relation or operator, by its unqualified name.
type object struct {
	kind objectKind
	name string
}

type objectKind uint8

const (
	noObject objectKind = iota
	functionObject
	relationObject
	operatorObject
)

// followerReadBlocker is a function, relation, operator or SQL construct that keeps a statement from running
// on a follower.
type followerReadBlocker struct {
	object
	reason Reason
}

// leaderOnlyCause records why a function or relation keeps the statements that use it from running on a
// follower.
type leaderOnlyCause struct {
	what      string                // the kind of object, such as "view" or "volatile function"
	uses      []followerReadBlocker // the constructs in the object's definition that require the leader
	command   string                // SQL that would make the object usable on a follower, with %s for its name
	permanent bool                  // no SQL command can make the object usable on a follower
	writes    bool                  // the function's source has a command that writes
}

const (
	maxObstacles    = 32  // most constructs requiring the leader that are listed for one statement
	maxCauseDepth   = 4   // maximum number of nested objects that an explanation names
	maxRemedies     = 8   // maximum number of SQL commands that an explanation suggests
	maxRemedySearch = 256 // maximum number of objects that are searched for remedies

	markStable = "ALTER FUNCTION %s STABLE"
	setLogged  = "ALTER TABLE %s SET LOGGED"
)

// findFollowerReadBlockers classifies sql, and returns the distinct constructs that keep it from running on a
// follower, in order of appearance.
func (c *Catalog) findFollowerReadBlockers(sql []byte, conforming, definitionText bool) (class Class, obstacles []followerReadBlocker) {
	w := walkerPool.Get().(*sqlClassifier)
	w.lex, w.cat, w.definitionText, w.obstacles = lex.Lexer{Src: sql, Conforming: conforming}, c, definitionText, &obstacles
	class = w.classify()
	w.lex.Src, w.cat, w.obstacles = nil, nil, nil
	walkerPool.Put(w)
	return class, obstacles
}

// recordFollowerReadBlocker records that the token t keeps the statement from running on a follower.
func (w *sqlClassifier) recordFollowerReadBlocker(t lex.Token, r Reason) {
	o := followerReadBlocker{reason: r}
	switch {
	case t != w.cur:
	case t.Kind == lex.TOperator && r == ReasonOperator:
		o.object = object{operatorObject, string(w.text(t))}
	case t.Kind == lex.TWord || t.Kind == lex.TQuoted:
		name := string(lex.AppendFoldedIdentifier(nil, w.text(t)))
		if w.next.Kind == lex.TOpen && (r == ReasonUnknownFunction || w.cat.functions[name].reason == r && r != ReasonUnreadable) {
			o.object = object{functionObject, name}
		} else if r == ReasonRelation || r == ReasonUnknownRelation {
			o.object = object{relationObject, name}
		}
	}
	*w.obstacles = appendBlocker(*w.obstacles, o)
}

// appendBlocker appends o to list unless it is already there. If the list is full, it appends a
// generic entry instead, for which no fix is suggested.
func appendBlocker(list []followerReadBlocker, o followerReadBlocker) []followerReadBlocker {
	if len(list) >= maxObstacles {
		o = followerReadBlocker{reason: ReasonUnreadable}
	}
	if slices.Contains(list, o) {
		return list
	}
	return append(list, o)
}

// describeBlocker returns a text that explains why o requires the leader, such as "view v uses volatile
// function f". The text names at most depth objects.
func (c *Catalog) describeBlocker(o followerReadBlocker, depth int) string {
	name := quoteName(o.name)
	if from := c.origins[o.object]; from != nil {
		switch {
		case from.writes:
			return from.what + " " + name + ", which writes"
		case len(from.uses) == 0 || depth == 1:
			return from.what + " " + name
		case from.uses[0].kind == noObject:
			return from.what + " " + name + " (" + from.uses[0].reason.String() + ")"
		}
		return from.what + " " + name + " uses " + c.describeBlocker(from.uses[0], depth-1)
	}
	switch {
	case o.kind == noObject:
		return o.reason.String()
	case o.kind == operatorObject:
		return o.reason.String() + " " + o.name
	case o.reason == ReasonVolatile || o.reason == ReasonUnknownFunction || o.reason == ReasonUnknownRelation:
		return o.reason.String() + " " + name
	case o.kind == functionObject:
		return "function " + name + " (" + o.reason.String() + ")"
	default:
		return "relation " + name
	}
}

// quoteName returns name as an SQL identifier.
func quoteName(name string) string {
	l := lex.Lexer{Src: []byte(name), Conforming: true}
	if t := l.Next(); t.Kind == lex.TWord && int(t.To-t.From) == len(name) && !t.Word.Reserved() && name == strings.ToLower(name) {
		return name
	}
	return `"` + strings.ReplaceAll(name, `"`, `""`) + `"`
}

// remedySearch collects the SQL commands that would let a statement run on a follower. It also
// looks inside the functions and views that the statement uses.
type remedySearch struct {
	catalog   *Catalog
	seen      map[object]bool
	commands  []string
	stable    bool // one of the suggested commands marks a function STABLE
	permanent bool // the statement uses something that no command can make usable on a follower
	writes    bool // the statement may write, or is a command other than a query
}

func (s *remedySearch) collectFixCommands(obstacles []followerReadBlocker) {
	for _, o := range obstacles {
		from := s.catalog.origins[o.object]
		if from == nil {
			s.permanent = true
			s.writes = s.writes || !o.isReadOnly()
			continue
		}
		if s.seen[o.object] {
			continue
		}
		if len(s.seen) == maxRemedySearch {
			s.permanent, s.writes = true, true
			return
		}
		s.seen[o.object] = true
		s.permanent, s.writes = s.permanent || from.permanent, s.writes || from.writes
		if from.command != "" {
			s.commands = append(s.commands, strings.Replace(from.command, "%s", quoteName(o.name), 1))
			s.stable = s.stable || from.command == markStable
		}
		s.collectFixCommands(from.uses)
	}
}

// isReadOnly reports whether o requires the leader but does not write. It is used for constructs
// whose definition was not analyzed. It is false for a volatile function, which is then built in or
// compiled, like nextval, and may well write.
func (o followerReadBlocker) isReadOnly() bool {
	switch o.reason {
	case ReasonRelation, ReasonUnknownRelation, ReasonOperator, ReasonType:
		return true
	}
	return o.reason == ReasonNodeSpecific && o.kind == functionObject
}

func (s *remedySearch) fixCommandsText() string {
	if s.permanent || len(s.commands) == 0 || len(s.commands) > maxRemedies {
		return ""
	}
	text := strings.Join(s.commands, "; ")
	if s.stable {
		text += " (if it has no side effects)"
	}
	return text
}

// recordLeaderOnlyCauses records, for each function and relation that requires the leader, why it does.
func (b *catalogBuilder) recordLeaderOnlyCauses() {
	for _, s := range b.bodies {
		if b.functions[s.name].reason != ReasonRead {
			b.recordLeaderOnlyFunction(s)
		}
	}
	for _, q := range b.queries {
		name, what := q.row[colName], "view"
		if q.row[colKind] == "domain" || b.relations[name].orNoEffect().reason == ReasonRead {
			continue
		}
		if q.row[colKind] == "policy" {
			what = "policy on table"
		}
		_, obstacles := b.findFollowerReadBlockers([]byte(q.row[colText]), true, true)
		for _, o := range obstacles {
			from := b.findOrAddCause(object{relationObject, name}, what)
			from.uses = appendBlocker(from.uses, o)
		}
	}
	for _, row := range b.links {
		if child := row[colName]; row[colKind] == "inherits" && b.relations[child].orNoEffect().reason != ReasonRead {
			from := b.findOrAddCause(object{relationObject, row[colDetail]}, "table")
			from.uses = appendBlocker(from.uses, followerReadBlocker{object{relationObject, child}, ReasonRelation})
		}
	}
}

// recordLeaderOnlyRelation records why only the leader can read a relation. The mark argument is the
// reason, such as "unlogged", "foreign" or "sequence".
func (b *catalogBuilder) recordLeaderOnlyRelation(name, mark string) {
	what := mark + " table"
	if mark == "sequence" {
		what = mark
	}
	if from := b.findOrAddCause(object{relationObject, name}, what); mark == "unlogged" {
		from.command = setLogged
	} else {
		from.permanent = true
	}
}

func (b *catalogBuilder) recordLeaderOnlyFunction(s source) {
	from := b.findOrAddCause(object{functionObject, s.name}, "function")
	_, special := effectOverride(s.name)
	from.permanent = from.permanent || special || b.withoutSource[s.name] || s.code.templates
	if !s.readOnly {
		from.what, from.command = "volatile function", markStable
	}
	for _, word := range s.code.words {
		switch word {
		case "insert", "update", "delete", "merge", "truncate", "create", "alter", "drop", "notify", "refresh", "grant", "revoke":
			from.writes = from.writes || !s.readOnly
			fallthrough
		case "lock", "share", "call", "copy", "analyze": // a STABLE function may not run these commands either
			from.permanent = from.permanent || !s.readOnly
		}
		if e := b.relations[word].orNoEffect(); e.reason != ReasonRead {
			from.uses = appendBlocker(from.uses, followerReadBlocker{object{relationObject, word}, e.reason})
		}
	}
	for _, call := range s.code.calls {
		if _, varies := harmlessVolatile[call]; varies && !s.readOnly { // a function that calls random() or the like must not be marked STABLE
			from.permanent = true
		}
		if e := b.functions[call].orNoEffect(); e.reason != ReasonRead && call != s.name {
			from.uses = appendBlocker(from.uses, followerReadBlocker{object{functionObject, call}, e.reason})
		}
	}
	if r := s.code.effect.reason; r != ReasonRead {
		from.uses = appendBlocker(from.uses, followerReadBlocker{reason: r})
	}
}

// findOrAddCause returns the record of why the object o requires the leader, and creates the record if
// necessary.
func (b *catalogBuilder) findOrAddCause(o object, what string) *leaderOnlyCause {
	if b.origins[o] == nil {
		b.origins[o] = &leaderOnlyCause{what: what}
	}
	return b.origins[o]
}
