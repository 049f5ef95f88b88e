package session

import (
	"regexp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/txnsetup"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A snapshot can be imported only on the server that has exported it. pg_export_snapshot takes its transaction to the leader, where
// every transaction can import it, unless the transaction already has its snapshot on a follower. The proxy then remembers the
// follower, and takes a READ ONLY transaction that imports the snapshot there. While there is such a snapshot, these transactions
// are deferred: one that had begun on the leader could not go to the follower.

// exportedSnapshots lists the snapshots that the sessions of one database have exported. It is safe for concurrent use.
type exportedSnapshots struct {
	mu          sync.Mutex
	list        []exportedSnapshot
	onFollowers atomic.Bool
}

type exportedSnapshot struct {
	id       string
	session  uint64
	node     int
	onLeader bool // two servers can export the same identifier, so those of the leader are listed too
}

// maxSnapshotsPerSession limits a session's entries. The oldest is dropped.
const maxSnapshotsPerSession = 64

func (e *exportedSnapshots) add(snapshot exportedSnapshot) {
	e.mu.Lock()
	defer e.mu.Unlock()
	own := 0
	for i := len(e.list) - 1; i >= 0; i-- {
		if e.list[i].session != snapshot.session {
			continue
		}
		if own++; own == maxSnapshotsPerSession {
			e.list = slices.Delete(e.list, i, i+1)
		}
	}
	e.list = append(e.list, snapshot)
	e.onFollowers.Store(e.onFollowers.Load() || !snapshot.onLeader)
}

func (e *exportedSnapshots) forget(session uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.list = slices.DeleteFunc(e.list, func(x exportedSnapshot) bool { return x.session == session })
	e.onFollowers.Store(slices.ContainsFunc(e.list, func(x exportedSnapshot) bool { return !x.onLeader }))
}

func (e *exportedSnapshots) existsOnFollower() bool { return e.onFollowers.Load() }

// find returns the follower that has exported a snapshot, or noNode. ambiguous is true if another server has one with that identifier.
func (e *exportedSnapshots) find(id string) (follower int, ambiguous bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	follower, first := noNode, noNode
	for _, x := range e.list {
		if x.id != id {
			continue
		}
		if first == noNode {
			first = x.node
		}
		if ambiguous = ambiguous || x.node != first; !x.onLeader {
			follower = x.node
		}
	}
	return follower, ambiguous
}

// snapshotID matches the result of pg_export_snapshot (ExportSnapshot in utils/time/snapmgr.c).
var snapshotID = regexp.MustCompile(`[0-9A-F]{8}-[0-9A-F]{8}-[0-9]{1,10}`)

// recordExportedSnapshots records the identifiers in a row of a statement that may export snapshots.
func (s *session) recordExportedSnapshots(row []byte) {
	for _, id := range snapshotID.FindAll(row, maxSnapshotsPerSession) {
		s.hasExported = true
		s.db.snapshots.add(exportedSnapshot{string(id), s.id, s.held.Conn.Node, s.held.OnLeader})
	}
}

// forgetExportedSnapshots is called when the session's transaction has ended on its server.
func (s *session) forgetExportedSnapshots() {
	if s.hasExported {
		s.hasExported = false
		s.db.snapshots.forget(s.id)
	}
}

var (
	errAmbiguousSnapshot = &wire.Error{
		Code: sqlstate.InvalidParameterValue, Message: "two servers have exported a snapshot with this identifier", Hint: "Export another snapshot.",
	}
	errSnapshotElsewhere = &wire.Error{
		Code: sqlstate.InvalidParameterValue, Message: "cannot import a snapshot of a follower into this transaction",
		Hint: "Begin it with ISOLATION LEVEL REPEATABLE READ READ ONLY. Or export the snapshot before the first query of its transaction, in a session that can use the leader.",
	}
)

// followerOfImportedSnapshot returns the follower that has exported the snapshot that the batch imports, or noNode.
func (s *session) followerOfImportedSnapshot(b *request.Batch) (int, error) {
	if b.Class.Reason != route.ReasonTransaction || !s.db.snapshots.existsOnFollower() || !s.req.HasBind || s.txn.Status() != wire.InTx {
		return noNode, nil
	}
	follower, ambiguous := s.db.snapshots.find(route.ImportedSnapshot([]byte(s.req.FirstText())))
	if ambiguous {
		return noNode, errAmbiguousSnapshot
	}
	return follower, nil
}

// serveSnapshotImport runs a SET TRANSACTION SNAPSHOT on the given follower.
func (s *session) serveSnapshotImport(b *request.Batch, follower int) error {
	record := s.txn.Record()
	if s.held.Conn == nil || s.held.Conn.Node != follower {
		if !record.Modes().ReadOnly || !record.IsComplete() || record.MayHaveSnapshot() || s.held.Conn != nil && (s.held.OnLeader || s.hasStateBeyondTxn()) {
			return errSnapshotElsewhere
		}
		if s.txn.IsDeferred() && !s.pinTxnIsolation() {
			return errSnapshotElsewhere
		}
		s.rollBackAndReleaseConn()
		if err := s.beginTxnAtSnapshot(b, follower); err != nil {
			s.txn.Lose(nil)
			return err
		}
	}
	s.held.Conn.Net.OnReady(nil)
	s.recordRoute(b, placement.WhyConnectionHeld)
	err := s.finishBatch(b, s.runBatch(b, false))
	if s.txn.Status() == wire.InTx {
		record.RecordImportedSnapshot(s.policy.Current)
	}
	return err
}

// beginTxnAtSnapshot replays the transaction on a follower, however far that has replayed: the client has chosen its snapshot.
func (s *session) beginTxnAtSnapshot(b *request.Batch, follower int) error {
	s.txn.StartMove()
	s.token.Resolve(wait.After(s.srv.options().LeaderWait)) // the session may be leaving another follower
	s.checkout.Options, s.source.Brief, s.token.TracksReads = checkout.Options{}, false, s.policy.Current.Remembers() && s.token.Memory.IsResolved()
	conn, group, err := s.checkout.Acquire(follower, false)
	if err != nil {
		return clienterr.FromConnect(err)
	}
	s.setServerConn(conn, group, false)
	if err = connsetup.SyncSettings(&s.relay, b); err == nil {
		err = txnsetup.Replay(&s.relay, b, s.restartTxnTimeoutSQL)
	}
	if err != nil {
		s.discardConnAfterFailedBegin()
		return s.clientErrorForFailedBegin(err)
	}
	return nil
}
