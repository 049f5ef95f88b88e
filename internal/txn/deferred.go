package txn

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/route"
)

// At READ COMMITTED every statement takes a new snapshot, so nothing ties a transaction to a server while it has only read.

// deferredState is the part of a record that is used only until the transaction begins on a server.
type deferredState struct {
	needsServer bool
	savepoints  []string // oldest first

	readPolicy     *placement.Policy // the last result of PolicyForRead
	readPolicyBase *placement.Policy // and its argument
}

// NeedsServer reports whether the next statement of a deferred transaction must begin it on a server.
func (r *Record) NeedsServer() bool { return r.needsServer }

// Modes returns the modes of the transaction's BEGIN.
func (r *Record) Modes() Modes { return r.modes }

// MayWriteLater reports whether the transaction is deferred and may write. Its writes may depend on its reads, so each of
// those must see every earlier commit, whatever the consistency level. Otherwise updates would be lost.
func (t *Txn) MayWriteLater() bool { return t.place == deferred && !t.record.modes.ReadOnly }

// PolicyForRead returns the policy of a read in a deferred transaction, given that of its statement.
func (t *Txn) PolicyForRead(p *placement.Policy) *placement.Policy {
	r := t.record
	if !t.MayWriteLater() {
		return p
	}
	if r.readPolicyBase != p {
		r.readPolicyBase, r.readPolicy = p, new(p.ForWritingTransaction())
	}
	return r.readPolicy
}

// MayReadOutside reports whether a deferred transaction may run statements of a class outside a transaction block, provided
// that they are reads, use no portal of another batch, and its isolation level is READ COMMITTED.
func (t *Txn) MayReadOutside(class *route.Class) bool {
	return t.place == deferred && !t.failed && !t.record.needsServer && t.record.HasRoom() && !ChangesState(class) && !class.ReadsModes
}

// ExecuteSavepoint applies a savepoint command to a deferred transaction, and returns its command tag. The result is empty if a
// server must run the command, and perhaps report an error. The caller must record the command.
func (t *Txn) ExecuteSavepoint(class *route.Class) (tag string) {
	r := t.record
	if r.needsServer || !r.HasRoom() {
		return ""
	}
	newest := len(r.savepoints) - 1
	for newest >= 0 && r.savepoints[newest] != class.Name {
		newest--
	}
	switch {
	case class.Savepoint == route.SavepointDefine && !t.failed:
		r.savepoints, tag = append(r.savepoints, class.Name), "SAVEPOINT"
	case class.Savepoint == route.SavepointRelease && !t.failed && newest >= 0:
		r.savepoints, tag = slices.Delete(r.savepoints, newest, len(r.savepoints)), "RELEASE"
	case class.Savepoint == route.SavepointRollback && newest >= 0:
		r.savepoints, tag, t.failed = r.savepoints[:newest+1], "ROLLBACK", false
	}
	return tag
}
