package session

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Most commits leave the session idle, and the proxy then queries their LSN on the same connection.
// Other commits can be detected only from the server's messages: a notification, or the command tag
// of COMMIT AND CHAIN, of "COMMIT; BEGIN" or of a COMMIT before a Flush. These commits are recorded
// before the client receives that message. Their LSN comes from the next health check of the
// leader, because a query in the next transaction would take that transaction's snapshot.

// blockState says whether the command tags of the current request have shown a transaction block to
// begin or to end.
type blockState uint8

const (
	blockUnchanged blockState = iota
	blockBegun
	blockEnded
)

// commitState tracks whether a command tag of the current request has reported a commit, and
// whether the proxy has recorded that commit.
type commitState uint8

const (
	noCommit commitState = iota
	commitReported
	commitRecorded
)

// mayHaveCommitted reports whether a command with this tag may have committed a transaction before
// the next ReadyForQuery. It also returns the state of the transaction block after the command.
func mayHaveCommitted(tag []byte, block blockState, status byte) (bool, blockState) {
	command, _, _ := bytes.Cut(tag, []byte(" "))
	switch string(command) {
	case "SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "COPY", "FETCH", "MOVE", "SET", "RESET", "SHOW", "DEALLOCATE":
		return false, block
	case "BEGIN", "START":
		return false, blockBegun
	case "COMMIT":
		return true, blockEnded
	case "ROLLBACK", "PREPARE":
		return false, blockEnded
	}
	// Outside a block, CALL, DO, VACUUM, CREATE INDEX CONCURRENTLY and others commit by themselves.
	return block == blockEnded || block == blockUnchanged && status == wire.Idle, block
}

// recordCommandTag notes whether a CommandComplete message, which is about to be forwarded to the
// client, indicates that a transaction has ended or may have committed.
func (s *session) recordCommandTag(msg []byte) {
	c := &s.cycle
	tag, _, _ := wire.CString(wire.Body(msg))
	c.sawCommit, c.sawRollback = c.sawCommit || string(tag) == "COMMIT", c.sawRollback || string(tag) == "ROLLBACK"
	if !c.mayCommit {
		return
	}
	var committed bool
	committed, c.block = mayHaveCommitted(tag, c.block, s.txn.ServerStatus())
	if committed {
		c.commit = commitReported
	}
}

// batchEndedTxn reports whether the command tags show that the batch has ended a transaction. The tag ROLLBACK alone
// does not, because it may be that of a rollback to a savepoint.
func (s *session) batchEndedTxn() bool {
	c := &s.cycle
	return c.sawCommit || c.sawRollback && (c.class.Chain || c.block == blockBegun)
}

// recordReportedCommit records a commit that a command tag has indicated, before the client learns
// of it. If the transaction may have run DDL, it also invalidates the cached catalog.
func (s *session) recordReportedCommit() {
	if s.cycle.commit != commitReported || s.held.Conn == nil {
		return
	}
	s.cycle.commit = commitRecorded
	s.token.RecordWrite(s.held.Conn.Node)
	s.recordDDL(&s.cycle.class)
	if s.cycle.sawCommit {
		s.invalidateCatalogAfterDDL()
	} else { // the tags ROLLBACK and PREPARE do not prove that the block has ended
		s.invalidateCatalogIfRanDDL()
	}
}

// finishChainedCommit records a commit that leaves the session in a new transaction, as COMMIT AND
// CHAIN does. If the client must get its token now, it waits for the commit's LSN.
func (s *session) finishChainedCommit() {
	if s.recordReportedCommit(); s.fetchesLSNAfterCommit() {
		s.token.Resolve(wait.After(s.srv.options().LeaderWait))
	}
}

// recordDDL records that the current transaction may have created, changed or dropped database
// objects.
func (s *session) recordDDL(class *route.Class) {
	if s.txn.RecordDDL(class); s.txn.MayHave(txn.DDLOrDrop) {
		s.db.RecordDDL()
		if class.Native {
			s.db.MarkNativeFunctions()
		}
	}
}

// invalidateCatalogAfterDDL invalidates the catalog if the transaction that has just ended may have run DDL.
func (s *session) invalidateCatalogAfterDDL() {
	s.invalidateCatalogIfRanDDL()
	s.txn.ForgetDDL()
}

func (s *session) invalidateCatalogIfRanDDL() {
	if s.txn.MayHave(txn.DDL) {
		s.held.DDLCatalogLoad = s.db.Invalidate()
	}
}
