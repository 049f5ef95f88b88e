package route

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Cause explains to a person why a statement is not a Read. It has no influence on routing.
type Cause struct {
	// Text names the first obstacle, such as "view mine uses volatile function tenant_id". It
	// contains no literal of the statement.
	Text string
	// Remedy gives the commands that would remove all obstacles. It is empty if there are none.
	Remedy string
	// OnlyReads means that the statement is a query, and that nothing it uses is known to write.
	OnlyReads bool
}

// FindCause returns the reason why sql is a Write, or nil if it is of another Kind. The arguments
// are as for [Classify]. It is much slower than Classify.
func FindCause(sql []byte, conforming bool, c *Catalog) *Cause {
	if c == nil {
		c = fallbackCatalog
	}
	class, obstacles := c.findObstacles(sql, conforming, false)
	switch {
	case class.Kind != Write:
		return nil
	case class.Multi || len(obstacles) == 0 || obstacles[0].reason != class.Reason:
		return &Cause{Text: class.Reason.String()}
	}
	search := remedySearch{catalog: c, seen: make(map[object]bool)}
	search.visit(obstacles)
	return &Cause{Text: printable(c.describe(obstacles[0], maxCauseDepth)), Remedy: printable(search.remedy()), OnlyReads: !search.writes}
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

// obstacle is one construct that prevents a read on a follower.
type obstacle struct {
	object
	reason Reason
}

// origin records why a function or relation prevents a read on a follower.
type origin struct {
	what      string     // such as "view" or "volatile function"
	uses      []obstacle // the obstacles in its definition
	command   string     // the command that removes the object's own obstacle, with %s for its name
	permanent bool       // no command removes the object's own obstacle
	writes    bool       // its source has a command that writes
}

const (
	maxObstacles  = 32 // per statement or definition
	maxCauseDepth = 4  // number of objects that Cause.Text names
	maxRemedies   = 8  // number of commands in Cause.Remedy

	markStable = "ALTER FUNCTION %s STABLE"
	setLogged  = "ALTER TABLE %s SET LOGGED"
)

// findObstacles classifies sql and returns its distinct obstacles in order.
func (c *Catalog) findObstacles(sql []byte, conforming, definitionText bool) (class Class, obstacles []obstacle) {
	w := walkerPool.Get().(*walker)
	w.lex, w.cat, w.definitionText, w.obstacles = lex.Lexer{Src: sql, Conforming: conforming}, c, definitionText, &obstacles
	class = w.classify()
	w.lex.Src, w.cat, w.obstacles = nil, nil, nil
	walkerPool.Put(w)
	return class, obstacles
}

// recordObstacle records that the token t prevents a read.
func (w *walker) recordObstacle(t lex.Token, r Reason) {
	o := obstacle{reason: r}
	switch {
	case t != w.cur:
	case t.Kind == lex.TOperator && r == ReasonOperator:
		o.object = object{operatorObject, string(w.text(t))}
	case t.Kind == lex.TWord || t.Kind == lex.TQuoted:
		name := string(lex.Fold(nil, w.text(t)))
		if w.next.Kind == lex.TOpen && (r == ReasonUnknownFunction || w.cat.functions[name].reason == r && r != ReasonUnreadable) {
			o.object = object{functionObject, name}
		} else if r == ReasonRelation || r == ReasonUnknownRelation {
			o.object = object{relationObject, name}
		}
	}
	*w.obstacles = addObstacle(*w.obstacles, o)
}

// addObstacle appends o to list if it is new. A full list ends with an obstacle that has no remedy.
func addObstacle(list []obstacle, o obstacle) []obstacle {
	if len(list) >= maxObstacles {
		o = obstacle{reason: ReasonUnreadable}
	}
	if slices.Contains(list, o) {
		return list
	}
	return append(list, o)
}

// describe names an obstacle and what it uses, up to depth objects.
func (c *Catalog) describe(o obstacle, depth int) string {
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
		return from.what + " " + name + " uses " + c.describe(from.uses[0], depth-1)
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

// remedySearch visits all obstacles of a statement, including those inside functions and views.
type remedySearch struct {
	catalog   *Catalog
	seen      map[object]bool
	commands  []string
	stable    bool // a command marks a function STABLE
	permanent bool // some obstacle has no remedy
	writes    bool // some obstacle is known to write, or is a command other than a query
}

func (s *remedySearch) visit(obstacles []obstacle) {
	for _, o := range obstacles {
		from := s.catalog.origins[o.object]
		if from == nil {
			s.permanent = true
			s.writes = s.writes || !o.onlyReads()
			continue
		}
		if s.seen[o.object] {
			continue
		}
		s.seen[o.object] = true
		s.permanent, s.writes = s.permanent || from.permanent, s.writes || from.writes
		if from.command != "" {
			s.commands = append(s.commands, strings.Replace(from.command, "%s", quoteName(o.name), 1))
			s.stable = s.stable || from.command == markStable
		}
		s.visit(from.uses)
	}
}

// onlyReads reports whether an obstacle without an origin leaves its statement a plain query. A
// volatile function without an origin is built in or compiled, like nextval, and may well write.
func (o obstacle) onlyReads() bool {
	switch o.reason {
	case ReasonRelation, ReasonUnknownRelation, ReasonOperator, ReasonType:
		return true
	}
	return o.reason == ReasonNodeSpecific && o.kind == functionObject
}

func (s *remedySearch) remedy() string {
	if s.permanent || len(s.commands) == 0 || len(s.commands) > maxRemedies {
		return ""
	}
	text := strings.Join(s.commands, "; ")
	if s.stable {
		text += " (if it has no side effects)"
	}
	return text
}

// recordOrigins fills Catalog.origins from the final effects.
func (b *builder) recordOrigins() {
	for _, s := range b.bodies {
		if b.functions[s.name].reason != ReasonRead {
			b.recordFunctionOrigin(s)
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
		_, obstacles := b.findObstacles([]byte(q.row[colText]), true, true)
		for _, o := range obstacles {
			from := b.originOf(object{relationObject, name}, what)
			from.uses = addObstacle(from.uses, o)
		}
	}
	for _, row := range b.links {
		if child := row[colName]; row[colKind] == "inherits" && b.relations[child].orNoEffect().reason != ReasonRead {
			from := b.originOf(object{relationObject, row[colDetail]}, "table")
			from.uses = addObstacle(from.uses, obstacle{object{relationObject, child}, ReasonRelation})
		}
	}
}

// recordRelationOrigin records a relation that only the leader can read. mark is from CatalogQuery.
func (b *builder) recordRelationOrigin(name, mark string) {
	what := mark + " table"
	if mark == "sequence" {
		what = mark
	}
	if from := b.originOf(object{relationObject, name}, what); mark == "unlogged" {
		from.command = setLogged
	} else {
		from.permanent = true
	}
}

func (b *builder) recordFunctionOrigin(s source) {
	from := b.originOf(object{functionObject, s.name}, "function")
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
			from.uses = addObstacle(from.uses, obstacle{object{relationObject, word}, e.reason})
		}
	}
	for _, call := range s.code.calls {
		if _, varies := harmlessVolatile[call]; varies && !s.readOnly { // STABLE would be untrue of a function that calls random()
			from.permanent = true
		}
		if e := b.functions[call].orNoEffect(); e.reason != ReasonRead && call != s.name {
			from.uses = addObstacle(from.uses, obstacle{object{functionObject, call}, e.reason})
		}
	}
	if r := s.code.effect.reason; r != ReasonRead {
		from.uses = addObstacle(from.uses, obstacle{reason: r})
	}
}

// originOf returns the origin of o, creating it if necessary.
func (b *builder) originOf(o object, what string) *origin {
	if b.origins[o] == nil {
		b.origins[o] = &origin{what: what}
	}
	return b.origins[o]
}
