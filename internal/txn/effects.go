package txn

import (
	"cmp"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/route"
)

// Effects is a set of things that the statements of a transaction may have done.
type Effects uint8

// The effects.
const (
	DDL           Effects = 1 << iota // changed the catalog
	DDLOrDrop                         // changed the catalog, or dropped objects
	LocalSettings                     // changed settings, perhaps only for the transaction
	Constants                         // changed one of route.ConstantSettings
	TempObjects                       // created temporary objects
)

// MayHave reports whether the transaction may have had one of the effects.
func (t *Txn) MayHave(e Effects) bool { return t.effects&e != 0 }

// RecordDDL records the DDL of statements that have been sent to a server. It counts outside a transaction block too, and
// stays after the transaction has ended.
func (t *Txn) RecordDDL(class *route.Class) {
	if class.Schema {
		t.effects |= DDL | DDLOrDrop
	} else if class.Drop {
		t.effects |= DDLOrDrop
	}
}

// ForgetDDL is called when the caller has dealt with the DDL of a transaction that has ended.
func (t *Txn) ForgetDDL() { t.effects &^= DDL | DDLOrDrop }

// RecordEffects records the other effects of statements that have been bound or executed in the transaction.
func (t *Txn) RecordEffects(class *route.Class) {
	if !t.IsOnServer() {
		return
	}
	if MaySetLocalSettings(class) {
		t.effects |= LocalSettings
	}
	if class.Constants {
		t.effects |= Constants
	}
	if class.Temporary {
		t.effects |= TempObjects
	}
}

// scope is the state that few transactions have, on whichever server they run.
type scope struct {
	policy    *placement.Policy // results from the lsnproxy.* variables that the transaction has set
	strictest *placement.Policy // the strictest policy that the transaction has had

	unexecuted   *route.Class // see RecordUnexecutedPortals
	commandWaits bool         // a portal on a follower may hold a statement that is not a query, and has not run yet
}

func (t *Txn) ensureScope() *scope {
	if t.scope == nil {
		t.scope = new(scope)
	}
	return t.scope
}

// Policy returns the transaction's read policy, given the session's.
func (t *Txn) Policy(session *placement.Policy) *placement.Policy {
	if t.scope == nil {
		return session
	}
	return cmp.Or(t.scope.policy, session)
}

// SetPolicy keeps a policy until the transaction ends.
func (t *Txn) SetPolicy(p, session *placement.Policy) {
	s := t.ensureScope()
	strictest := p.Join(cmp.Or(s.strictest, session))
	s.policy, s.strictest = p, &strictest
}

// RevertPolicy is called after a possible rollback. Which values that restores is not tracked, so the transaction continues
// with the strictest policy that it has had.
func (t *Txn) RevertPolicy() {
	if t.scope != nil {
		t.scope.policy = t.scope.strictest
	}
}

// RecordUnexecutedPortals is called after a batch that has bound more portals than it has executed. A later batch may execute
// them, and then inherits their class if that changes session state. commandOnFollower says whether one of them is on a
// follower and is not a query: such a statement takes its snapshot only when it runs, and may end the transaction.
func (t *Txn) RecordUnexecutedPortals(class *route.Class, commandOnFollower bool) {
	changesState := class.Reset != route.ResetNone || class.Frees != route.PinNone || class.Defaults || class.Local
	if !t.IsOnServer() || !changesState && !commandOnFollower {
		return
	}
	s := t.ensureScope()
	s.commandWaits = s.commandWaits || commandOnFollower
	switch {
	case !changesState:
	case s.unexecuted == nil:
		s.unexecuted = new(*class)
	case *s.unexecuted != *class:
		*s.unexecuted = route.Join(*s.unexecuted, *class)
	}
}

// UnexecutedClass returns the class that an Execute inherits from RecordUnexecutedPortals, or nil.
func (t *Txn) UnexecutedClass() *route.Class {
	if t.scope == nil {
		return nil
	}
	return t.scope.unexecuted
}

// MayHaveCommandInPortal reports whether RecordUnexecutedPortals has found a command on a follower.
func (t *Txn) MayHaveCommandInPortal() bool { return t.scope != nil && t.scope.commandWaits }

// MayHaveCommitted reports whether a statement of this class may have committed its own changes or
// the open transaction.
func (t *Txn) MayHaveCommitted(class *route.Class) bool {
	if !t.IsOnServer() {
		return class.Kind != route.Read && class.Kind != route.Empty && class.Kind != route.Begin
	}
	return class.Multi || MayCommit(class)
}
