package exchange

import (
	"maps"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A session's statements and a connection's change when a response arrives. The methods in this file say what they will be once
// the pending messages have succeeded.

// FindStatement returns the statement that a name refers to after the client's messages so far, or nil.
func (x *Exchange) FindStatement(name []byte, known *prepared.Set) *prepared.Statement {
	namesSettled := true
	for i := len(x.Steps) - 1; i >= x.pending && !x.namesSettled; i-- {
		st := &x.Steps[i]
		if st.Type != wire.Parse && st.Type != wire.Close || st.Action == ActionConsume || st.Form == FormMalformed {
			continue
		}
		namesSettled = false
		switch {
		case st.Name != string(name):
		case st.Type == wire.Parse && st.Form == FormLongParse:
			return nil
		case st.Type == wire.Parse && st.Form != FormDuplicateName:
			return st.Stmt
		case st.Type == wire.Close && st.TargetType == 'S':
			return nil
		}
	}
	x.namesSettled = namesSettled
	return known.Find(name)
}

// NamedStatements is like FindStatement, for all names.
func (x *Exchange) NamedStatements(known *prepared.Set) map[string]*prepared.Statement {
	pending, all := x.Pending(), maps.Collect(known.All())
	for i := range pending {
		switch st := &pending[i]; {
		case st.Action == ActionConsume || st.Form == FormMalformed || st.Form == FormDuplicateName || st.Form == FormLongParse || st.Name == "":
		case st.Type == wire.Parse:
			all[st.Name] = st.Stmt
		case st.Type == wire.Close && st.TargetType == 'S':
			delete(all, st.Name)
		}
	}
	return all
}

// HasPendingParse reports whether the client's Parse of a name awaits its response. Later messages then use the new statement, or
// are skipped.
func (x *Exchange) HasPendingParse(name string) bool {
	return slices.ContainsFunc(x.Pending(), func(st Step) bool { return st.Type == wire.Parse && st.Action != ActionConsume && st.Name == name })
}

// HasPendingLongParse is the same for an unnamed statement that is too long for the proxy to store.
func (x *Exchange) HasPendingLongParse() bool {
	return slices.ContainsFunc(x.Pending(), func(st Step) bool { return st.Form == FormLongParse && st.Name == "" })
}

// UnnamedID returns the ID of the unnamed statement that the connection will have.
func (x *Exchange) UnnamedID(onConn *backend.Statements) uint64 {
	for i := len(x.Steps) - 1; i >= x.pending; i-- {
		if st := &x.Steps[i]; st.SetsUnnamed {
			return st.UnnamedID
		}
	}
	return onConn.Unnamed
}

// ForwardUnchanged copies the unsent messages from the client's buffer to Out in one piece, if none needs rewriting. That is so if
// they use no named statement, and the connection has the unnamed one. It reports whether it did.
func (x *Exchange) ForwardUnchanged(in []byte, onConn *backend.Statements) bool {
	steps := x.Unsent()
	if len(steps) == 0 || onConn.Own != nil {
		return false
	}
	unnamedID, next := x.UnnamedID(onConn), steps[0].Off
	for i := range steps {
		st := &steps[i]
		if st.Off != next || st.Form == FormMalformed || st.Form == FormLongParse || st.Form == FormBlocked || st.ErrorOverride != nil {
			return false
		}
		next += st.Size
		switch st.Type {
		case wire.Query:
			st.SetsUnnamed, unnamedID = true, 0
		case wire.Parse:
			if !st.Stmt.Unnamed {
				return false
			}
			st.SetsUnnamed, st.UnnamedID, unnamedID = true, st.Stmt.ID, st.Stmt.ID
		case wire.Bind:
			if st.Stmt == nil || st.Stmt.ID != unnamedID {
				return false
			}
		case wire.Describe, wire.Close:
			if st.TargetType != 'P' {
				return false
			}
		case wire.Execute, wire.Sync, wire.FunctionCall:
		default:
			return false
		}
	}
	x.Out = append(x.Out, in[steps[0].Off:next]...)
	x.MarkQueued()
	return true
}

// revert undoes what queuing a message has changed in the record of the connection's statements, because the server has not run it.
func (st *Step) revert(onConn *backend.Statements) {
	switch {
	case st.Purpose == PurposeCheckResultType && st.Stmt.Unnamed:
		onConn.Unnamed = backend.Unknown
	case st.Purpose == PurposeCheckResultType:
		if onConn.Expire(st.Stmt.ID); onConn.Own != nil {
			onConn.Unchecked[st.Name] = struct{}{}
		}
	case st.NameChange == NamesExposed:
		onConn.Own = nil
	case st.NameChange == NameAdded:
		delete(onConn.Own, st.Name)
	case st.NameChange == NameRemoved:
		onConn.Own[st.Name] = struct{}{}
	case st.Stmt == nil || st.Form == FormMalformed || st.Stmt.Unnamed:
	case st.Type == wire.Parse && st.Action != ActionRespond && st.Form != FormDuplicateName:
		onConn.Remove(st.Stmt.ID)
		if st.Action == ActionConsume {
			delete(onConn.Own, st.Name)
		}
	case st.Type == wire.Close && st.Action == ActionConsume:
		onConn.Add(st.Stmt.ID)
		onConn.Expire(st.Stmt.ID) // it is no longer known when the statement was prepared, so it must be prepared again before use
	}
}
