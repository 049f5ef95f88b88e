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
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A cutover moves the clients to another cluster during a pause, as after an upgrade by logical
// replication. LSNs of different clusters cannot be compared, so every position is discarded. The
// operator ensures that the new leader has all data before the pause ends. At that moment each
// session counts as having read everything on the new leader, which keeps its reads off followers
// that lack this data.

// Cutover describes the cluster that Server.CutOver moves the clients to.
type Cutover struct {
	Nodes   []string     // the addresses of its servers
	System  uint64       // its system identifier
	Primary string       // the address among Nodes of its primary
	TLS     *backend.TLS // for connections to its servers
}

// cutoverState holds the Server's state for cutovers.
type cutoverState struct {
	mu        sync.Mutex // held during a cutover, so that the pause cannot end
	unresumed bool       // there has been a cutover in the current pause; guarded by mu
	primary   int        // the node that was the primary at that cutover; guarded by mu

	formerSystems atomic.Pointer[[]uint64] // the system identifiers of earlier clusters, oldest first
}

const (
	maxFormerSystems    = 8
	cutoverLoginTimeout = 5 * time.Second // for each trial login on the new primary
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
	if err := s.checkClientLogins(ctx, to); err != nil {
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
	s.acked.Reset()
	s.rejectedSettings.Clear()
	s.forEachSession((*session).forgetPositions)
	s.recordFormerSystem(old.System, to.System)
	s.cutover.unresumed = true
	s.cutover.primary = slices.IndexFunc(s.board.View().Nodes, func(n topology.Node) bool { return n.Address == to.Primary })
	return nil
}

// checkPausedForCutover returns an error if a client could use a server during the cutover.
func (s *Server) checkPausedForCutover() error {
	if !s.Paused("") {
		return errors.New("all databases must be paused: run PAUSE, reload, then run RESUME")
	}
	if s.hasOtherProcess() {
		return errors.New("a take-over is in progress: wait until the old process has exited")
	}
	busy := s.countBusySessions("")
	s.forEachSession(func(x *session) {
		if x.serverConn == nil && x.txnStatus != wire.Idle && !x.optimistic { // its connection was lost, and the pause does not block it
			busy++
		}
	})
	if busy > 0 {
		return fmt.Errorf("the pause is not complete: %d of the clients still have a transaction or a server connection", busy)
	}
	return nil
}

// checkClientLogins logs in to the new primary once for each role and database in use. A session
// that authenticated by SCRAM has no password, only a key that fits the old cluster's verifier.
func (s *Server) checkClientLogins(ctx context.Context, to Cutover) error {
	type key struct {
		user, database string
		secret         *auth.Secret
	}
	logins := make(map[key]struct{})
	s.forEachSession(func(x *session) {
		if l := &x.connSpec.login; x.db != nil && !x.dedicatedTask {
			logins[key{l.User, l.OnServers(), l.Secret}] = struct{}{}
		}
	})
	for l := range logins {
		limited, cancel := context.WithTimeout(ctx, cutoverLoginTimeout)
		line, err := backend.Open(limited, to.Primary, backend.Login{User: l.user, Database: l.database, Secret: l.secret, TLS: to.TLS})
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

// forgetPositions discards what the session knows about the WAL of the previous cluster.
func (s *session) forgetPositions() {
	s.tokenState, s.followerRead = memory.New(), memory.NewFollowerRead()
	s.lastCommit, s.lastRoute = commitRecord{}, routeDecision{}
}

// finishCutoverLocked makes all later reads see what the new leader has now, if there has been a
// cutover. It is called just before the pause ends, because data may be copied until then. The
// caller holds s.cutover.mu.
func (s *Server) finishCutoverLocked() {
	if !s.cutover.unresumed {
		return
	}
	s.cutover.unresumed = false
	now, leader := topology.Now(), s.board.View().Leader
	if leader == topology.NoLeader {
		leader = s.cutover.primary
	}
	s.acked.RecordExternalCommits(now)
	s.forEachSession(func(x *session) {
		if x.db != nil && !x.dedicatedTask {
			x.tokenState.RecordRead(leader, 0, now)
		}
	})
}

// recordFormerSystem adds former to the systems that were left by a cutover, and removes current.
func (s *Server) recordFormerSystem(former, current uint64) {
	var all []uint64
	if known := s.cutover.formerSystems.Load(); known != nil {
		all = slices.DeleteFunc(slices.Clone(*known), func(system uint64) bool { return system == current })
	}
	all = append(all[max(0, len(all)+1-maxFormerSystems):], former)
	s.cutover.formerSystems.Store(&all)
}

// isFormerSystem reports whether a cutover has moved the clients away from the given system.
func (s *Server) isFormerSystem(system uint64) bool {
	all := s.cutover.formerSystems.Load()
	return all != nil && slices.Contains(*all, system)
}
