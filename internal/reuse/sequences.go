package reuse

import (
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A server session remembers the last results of nextval, for currval and lastval. So if another
// session has called nextval on a connection, DISCARD SEQUENCES precedes any batch that may use one
// of these functions. A session then gets either its own latest value or PostgreSQL's error that there is
// none.
//
// Holding the connection after every nextval would defeat pooling for every application with serial
// columns. So pinning starts only after a session has called currval or lastval as a single
// statement outside a transaction. From then on, any statement that may call nextval pins the
// sessions of that role in that database.

// IsPinnedByNextval reports whether a statement of the given class pins the session for currval and lastval.
func (g *Guard) IsPinnedByNextval(class *route.Class) bool {
	return class.Nextval && g.UsesCurrval.Load()
}

// MayUseSequences reports whether a statement of the given class may set or read the values of currval and
// lastval. In a view, a policy or an operator, nextval counts only as user code.
func MayUseSequences(class *route.Class) bool {
	return class.Nextval || class.Currval || class.RunsUserCode() && class.Kind != route.Read
}

// SequenceResetSQL returns the queries to send before the batch to clear the currval and lastval
// state that another session left on the connection. It returns nil if none are needed or the
// transaction has failed.
func (g *Guard) SequenceResetSQL(class *route.Class, complete bool) []string {
	switch {
	case !g.Held.OnLeader:
	case g.Txn.ServerStatus() == wire.Failed:
		if MayUseSequences(class) && class.Multi && !g.HasForeignSequenceState() { // the batch may call nextval after a ROLLBACK
			g.claimSequenceState()
		}
	case MayUseSequences(class) || !complete:
		return g.TakeOverSequenceState(class)
	case !g.Txn.IsOnServer() && (class.Kind == route.Begin || class.Kind == route.BeginReadOnly || class.Multi):
		return g.ClearSequenceStateBeforeTxn()
	}
	return nil
}

// ClearSequenceStateBeforeTxn returns DISCARD SEQUENCES if the connection has another session's state. Inside
// the transaction that command could take the first snapshot, and make SET TRANSACTION fail.
func (g *Guard) ClearSequenceStateBeforeTxn() []string {
	if !g.Held.OnLeader || !g.HasForeignSequenceState() {
		return nil
	}
	g.Held.Conn.Writer = 0
	return []string{discardSequences}
}

const discardSequences = "DISCARD SEQUENCES"

// TakeOverSequenceState records that the currval and lastval state of the server connection now
// belongs to this session. If another session has called nextval on the connection, it returns
// DISCARD SEQUENCES, which must be sent before the batch.
func (g *Guard) TakeOverSequenceState(class *route.Class) []string {
	foreign := g.HasForeignSequenceState()
	g.claimSequenceState()
	switch {
	case !class.Currval || class.Multi || g.Txn.IsOnServer() || g.UsesCurrval.Load():
	case class.ScopedPin&route.PinSequence != route.PinNone:
		g.Held.AddScopedPins(route.PinSequence, class.PinSchemas)
	default:
		g.UsesCurrval.Store(true)
	}
	if foreign {
		return []string{discardSequences}
	}
	return nil
}

// claimSequenceState makes the sequence values of the held connection the session's, until it uses another one.
func (g *Guard) claimSequenceState() {
	g.Held.Conn.Writer, g.Held.Conn.WriterClaim = g.ID, g.Held.SequenceClaim
}

// EndOtherSequenceClaim is called before each batch. Whatever it runs may outdate or discard the values that the
// session has left on another connection.
func (g *Guard) EndOtherSequenceClaim() {
	if g.Held.OnLeader && !g.hasClaimedSequenceState() {
		g.Held.SequenceClaim++
	}
}

// hasClaimedSequenceState reports whether the held connection has the session's latest claim.
func (g *Guard) hasClaimedSequenceState() bool {
	return g.Held.Conn.Writer == g.ID && g.Held.Conn.WriterClaim == g.Held.SequenceClaim
}

// HasForeignSequenceState reports whether another session has called nextval on the held connection.
// This session's own earlier claim counts as another's.
func (g *Guard) HasForeignSequenceState() bool {
	return g.Held.Conn.Writer != 0 && !g.hasClaimedSequenceState()
}
