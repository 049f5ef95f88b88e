package session

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A cutover moves the clients to another cluster during a pause, for example after an upgrade by
// logical replication. LSNs of different clusters cannot be compared, so every recorded WAL
// position is discarded. The operator ensures that the new leader has all data before the pause
// ends. At that moment each session counts as having read everything on the new leader, which keeps
// its reads off followers that lack this data.

// Cutover describes the cluster that Server.CutOver moves the clients to.
type Cutover struct {
	Nodes   []string     // addresses of the new cluster's servers
	System  uint64       // the new cluster's system identifier
	Primary string       // address of the new cluster's primary; one of Nodes
	TLS     *backend.TLS // TLS settings for connections to the new cluster
}

// cutoverState holds the Server's state for moving clients to another cluster (a cutover).
type cutoverState struct {
	mu        sync.Mutex // held during a cutover, so that the pause cannot end
	unresumed bool       // there has been a cutover in the current pause; guarded by mu
	primary   int        // node index of the new cluster's primary at the last cutover; guarded by mu

	formerSystems atomic.Pointer[[]uint64] // the system identifiers of earlier clusters, oldest first
}

const (
	maxFormerSystems    = 8
	cutoverLoginTimeout = 5 * time.Second // timeout for each test login on the new cluster's primary
)

// CutOver moves all clients to another cluster. All databases must be paused, and every client
// must be able to log in to the new primary. On an error nothing has changed. The WAL stream stays
// off until the next call of Configure. CutOver must not be called on an event loop.
func (s *Server) CutOver(ctx context.Context, to Cutover) error {
	s.cutover.mu.Lock()
	defer s.cutover.mu.Unlock()
	if err := s.checkPausedForCutover(); err != nil {
		return err
	}
	if err := s.testLoginsOnNewPrimary(ctx, to); err != nil {
		return err
	}
	old := s.board.View()
	s.stream.Halt()
	if err := s.watcher.Cutover(to.Nodes, to.System); err != nil {
		s.stream.Enable(s.options().WALStream)
		return err
	}
	for node := range old.Nodes { // only replication connections are left
		s.closeHeldConnections(node)
	}
	s.catalogs.ReloadAfterCutover()
	s.reads.Acked.Reset()
	s.rejectedSettings.Clear()
	s.forEachSession((*session).clearWALPositions)
	s.recordFormerSystemID(old.System, to.System)
	s.cutover.unresumed = true
	s.cutover.primary = slices.IndexFunc(s.board.View().Nodes, func(n topology.Node) bool { return n.Address == to.Primary })
	return nil
}

// checkPausedForCutover returns an error if a client could use a server during the cutover.
func (s *Server) checkPausedForCutover() error {
	if !s.Paused("") {
		return errors.New("all databases must be paused: run PAUSE, reload, then run RESUME")
	}
	if s.isTakeOverInProgress() {
		return errors.New("a take-over is in progress: wait until the old process has exited")
	}
	busy := s.countBusySessions("")
	s.forEachSession(func(x *session) {
		if x.txn.IsLost() { // the pause does not block it
			busy++
		}
	})
	if busy > 0 {
		return fmt.Errorf("the pause is not complete: %d of the clients still have a transaction or a server connection", busy)
	}
	return nil
}

// testLoginsOnNewPrimary logs in to the new primary once for each role and database in use. The login
// can fail for a client that authenticated by SCRAM: the proxy has no password for it, only a key
// that matches the old cluster's SCRAM verifier.
func (s *Server) testLoginsOnNewPrimary(ctx context.Context, to Cutover) error {
	type key struct {
		user, database string
		secret         *auth.Secret
	}
	logins := make(map[key]struct{})
	s.forEachSession(func(x *session) {
		if l := &x.source.Spec.Login; x.db != nil && !x.dedicatedTask {
			logins[key{l.User, l.OnServers(), l.Secret}] = struct{}{}
		}
	})
	for l := range logins {
		limited, cancel := context.WithTimeout(ctx, cutoverLoginTimeout)
		line, err := backend.OpenInternal(limited, to.Primary, backend.Login{User: l.user, Database: l.database, Secret: l.secret, TLS: to.TLS})
		cancel()
		if err != nil {
			return fmt.Errorf("the connected clients of role %q in database %q could not log in to %s: %w; "+
				"copy the roles with their password hashes (pg_dumpall --roles-only) and the database, or disconnect these clients", l.user, l.database, to.Primary, err)
		}
		line.Close()
	}
	return nil
}

// forEachSession calls f for every open session, on its event loop, and waits for all loops.
func (s *Server) forEachSession(f func(*session)) {
	s.sumOverLoops(func(ls *loopState) int {
		for x := range ls.sessions {
			if !x.ended {
				f(x)
			}
		}
		return 0
	})
}

// clearWALPositions discards what the session knows about the WAL of the previous cluster.
func (s *session) clearWALPositions() {
	s.token.Clear()
	s.lastRoute = routeDecision{}
}

// finishCutoverLocked makes all later reads see the data that the new leader has now. It does
// nothing unless the clients were moved to another cluster during the current pause. It is called
// just before the pause ends, because data may be copied until then. The caller must hold
// s.cutover.mu.
func (s *Server) finishCutoverLocked() {
	if !s.cutover.unresumed {
		return
	}
	s.cutover.unresumed = false
	now, leader := topology.Now(), s.board.View().Leader
	if leader == topology.NoLeader {
		leader = s.cutover.primary
	}
	s.reads.Acked.RecordExternalCommits(now)
	s.forEachSession(func(x *session) {
		if x.db != nil && !x.dedicatedTask {
			x.token.Memory.RecordRead(leader, 0, now)
		}
	})
}

// recordFormerSystemID updates the list of clusters that the clients have been moved away from. It
// adds the system identifier of the old cluster and removes that of the new cluster.
func (s *Server) recordFormerSystemID(former, current uint64) {
	var all []uint64
	if known := s.cutover.formerSystems.Load(); known != nil {
		all = slices.DeleteFunc(slices.Clone(*known), func(system uint64) bool { return system == current })
	}
	all = append(all[max(0, len(all)+1-maxFormerSystems):], former)
	s.cutover.formerSystems.Store(&all)
}

// isFormerSystemID reports whether the system identifier belongs to a cluster that the clients have
// been moved away from.
func (s *Server) isFormerSystemID(system uint64) bool {
	all := s.cutover.formerSystems.Load()
	return all != nil && slices.Contains(*all, system)
}
