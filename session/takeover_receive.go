package session

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sessionstate"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Arrivals receives the clients that the old process hands over during a take-over. It is safe for
// concurrent use.
type Arrivals struct {
	srv     *Server
	decoder *sessionstate.Decoder

	mu        sync.Mutex        // guards ddlCounts
	ddlCounts map[string]uint64 // for each database, the old process's count of DDL changes, as last received
}

// Inherit prepares the server to receive clients from an old proxy process during a take-over. The
// caller must call [Arrivals.Done] when the old process serves no more clients.
func (s *Server) Inherit() *Arrivals {
	s.predecessorActive.Store(true)
	return &Arrivals{srv: s, decoder: sessionstate.NewDecoder(clientsettings.AtParse), ddlCounts: make(map[string]uint64)}
}

// Done records that the old process no longer serves any client.
func (a *Arrivals) Done() {
	a.srv.reads.Acked.RecordExternalCommits(topology.Now())
	a.srv.predecessorActive.Store(false)
	a.SetRemainingClients(ClientCounts{})
}

// Take creates a session from a client's socket and its exported state. If it fails, it closes the
// socket. Otherwise it returns a function that completes the hand-over. Call that function with
// true to start serving the client, but only after the old process knows that the client was
// accepted. Call it with false to leave the client to the old process.
func (a *Arrivals) Take(socket int, state []byte) (begin func(bool), err error) {
	p, err := a.decoder.Decode(state)
	if err != nil {
		unix.Close(socket)
		return nil, fmt.Errorf("invalid session state: %w", err)
	}
	a.invalidateCatalogIfChanged(p)
	ls := a.srv.reserveLeastLoadedLoop(nil)
	var x *session
	done := make(chan struct{})
	err = errNotRestored // err keeps this value if adoptClient panics
	posted := ls.loop.Post(func() {
		defer close(done)
		x, err = a.adoptClient(ls, socket, p)
	})
	if !posted {
		unix.Close(socket)
		return nil, net.ErrClosed
	}
	if <-done; err != nil {
		return nil, err
	}
	return func(ok bool) {
		ls.loop.Post(func() {
			if ok {
				x.loggedIn, x.noHandOver = true, false
				ls.loop.Start(x)
			} else {
				x.close(errSessionEnded)
			}
		})
	}, nil
}

var errNotRestored = errors.New("new process could not restore the session; see its log")

// adoptClient creates a session from a socket and its state. It runs on the loop. If it fails or
// panics, it closes this process's copy of the socket without having read or written, so the old
// process can continue to serve the client.
func (a *Arrivals) adoptClient(ls *loopState, socket int, p *sessionstate.State) (*session, error) {
	client, err := ls.loop.Adopt(socket)
	if err != nil {
		ls.numClients.Add(-1)
		return nil, err
	}
	x := a.srv.newSession(ls, client)
	x.noHandOver = true // do not hand the client over again until the old process has given it up
	restored := false
	defer func() {
		if !restored {
			x.close(errSessionEnded)
		}
	}()
	if err := x.restoreState(p); err != nil {
		return nil, err
	}
	restored = true
	return x, nil
}

// invalidateCatalogIfChanged invalidates the catalog of a handed-over client's database, because
// the old process may have seen DDL. It does nothing if the old process reports the same DDL count
// as it did for the previous client of that database.
func (a *Arrivals) invalidateCatalogIfChanged(p *sessionstate.State) {
	a.mu.Lock()
	defer a.mu.Unlock()
	name := cmp.Or(p.DBName, p.Database)
	if last, known := a.ddlCounts[name]; !known || last != p.DDLCount {
		a.ddlCounts[name] = p.DDLCount
		a.srv.catalogs.Database(name).Invalidate()
	}
}

// restoreState restores the session from the state that the old process exported. It runs on the
// loop.
func (s *session) restoreState(p *sessionstate.State) error {
	positions, err := p.Tokens.Positions(s.srv.board.View().System)
	if err != nil {
		return err
	}
	s.token.Memory = positions.Restore()
	login := backend.Login{User: p.User, Database: p.Database, DBName: p.DBName, Secret: s.srv.auth.RoleSecret(p.User), Params: p.Params, Triggers: p.Triggers}
	if p.ClientUser != "" { // the role is a configured ServerUser, whose password applies to this database only
		login.Secret = auth.NewSecret(p.User)
	}
	login.Secret.LearnCarried(p.Secret)
	s.policy.Startup, s.readOnlyEndpoint = p.Variables, p.ReadOnlyEndpoint
	if p.ProxiedAddr.IsValid() {
		s.proxied = true
		s.client.SetRemoteAddr(p.ProxiedAddr)
	}
	s.source.SetLogin(login)
	s.source.Spec.ClientUser = p.ClientUser
	s.connectedAt, s.settings = p.ConnectedAt, clientsettings.Restore(p.Settings, p.ReportedParams)
	s.applyConfig(s.srv.options())
	s.source.Share(s.loopState.connSpecs)
	s.policy.Current = s.policy.Session
	if err := s.srv.registerRestoredSession(s, p.PID, []byte(p.CancelKey)); err != nil {
		return err
	}
	s.db, s.user = s.srv.getOrCreateDatabaseState(login)
	s.statements = prepared.NewSet(s.db.statements)
	s.traffic = s.loopState.counts.TrafficFor(login.Database)
	s.handleSettingsChange()
	s.statements.Restore(p.Statements, s.db.ChangeCount())
	if len(p.Input) > 0 {
		s.acquireRequestState()
		s.front.Restore(p.Input)
	}
	return nil
}

// registerRestoredSession registers a session that the old process has handed over. The session keeps its
// process ID and cancel key. It fails if another session has that process ID.
func (s *Server) registerRestoredSession(x *session, pid uint32, key []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.byPID[pid] != nil {
		return fmt.Errorf("process ID %d is already used by another client", pid)
	}
	x.pid, x.cancelKey = pid, string(key)
	s.mu.byPID[pid] = x
	if err := s.incrementClientCountsLocked(x, Policy{}); err != nil { // the empty Policy exempts clients that are already connected from the limits
		return err
	}
	x.authenticated = true
	s.numAuthenticated.Add(1)
	return nil
}
