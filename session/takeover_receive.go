package session

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Arrivals receives the clients that the old process hands over during a take-over. It is safe for
// concurrent use.
type Arrivals struct {
	srv *Server

	mu        sync.Mutex                   // guards the fields below
	settings  map[string]*backend.Settings // keyed by their JSON text, so that sessions share equal settings
	ddlCounts map[string]uint64            // for each database, the old process's count of DDL changes, as last received
}

// Inherit prepares the server to receive clients from an old proxy process during a take-over. The
// caller must call [Arrivals.Done] when the old process serves no more clients.
func (s *Server) Inherit() *Arrivals {
	s.predecessorActive.Store(true)
	return &Arrivals{srv: s, settings: make(map[string]*backend.Settings), ddlCounts: make(map[string]uint64)}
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
	p, err := decodeSessionState(state)
	var settings []*backend.Settings
	if err == nil {
		settings, err = a.decodeSettings(p)
	}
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
		x, err = a.adoptClient(ls, socket, p, settings)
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
func (a *Arrivals) adoptClient(ls *loopState, socket int, p *sessionState, settings []*backend.Settings) (*session, error) {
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
	if err := x.restoreState(p, settings); err != nil {
		return nil, err
	}
	restored = true
	return x, nil
}

// decodeSettings decodes the settings in a handed-over session's state. Equal settings are shared
// between sessions.
func (a *Arrivals) decodeSettings(p *sessionState) ([]*backend.Settings, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := make([]*backend.Settings, len(p.Settings))
	for i, raw := range p.Settings {
		all[i] = a.settings[string(raw)]
		if all[i] != nil {
			continue
		}
		var read settingsState
		if err := decodeStrictJSON(raw, &read); err != nil {
			return nil, err
		}
		all[i] = &backend.Settings{
			Begun: fromByteStringMap(read.Begun), Others: fromByteStringMap(read.Others), Brought: fromByteStringMap(read.Brought), Values: fromByteStringMap(read.Values),
			ChangedAs: read.ChangedAs.raw,
		}
		all[i].AtParse = settingsAtParse(all[i])
		a.settings[string(raw)] = all[i]
	}
	return all, nil
}

// invalidateCatalogIfChanged invalidates the catalog of a handed-over client's database, because
// the old process may have seen DDL. It does nothing if the old process reports the same DDL count
// as it did for the previous client of that database.
func (a *Arrivals) invalidateCatalogIfChanged(p *sessionState) {
	a.mu.Lock()
	defer a.mu.Unlock()
	name := cmp.Or(p.DBName.raw, p.Database.raw)
	if last, known := a.ddlCounts[name]; !known || last != p.Definitions {
		a.ddlCounts[name] = p.Definitions
		a.srv.catalogs.Database(name).Invalidate()
	}
}

// restoreState restores the session from the state that the old process exported. It runs on the
// loop.
func (s *session) restoreState(p *sessionState, settings []*backend.Settings) error {
	if err := s.restoreToken(p); err != nil {
		return err
	}
	login := backend.Login{User: p.User.raw, Database: p.Database.raw, DBName: p.DBName.raw, Secret: s.srv.auth.RoleSecret(p.User.raw), Triggers: p.Triggers}
	if p.ClientUser.raw != "" { // the role is a configured ServerUser, whose password applies to this database only
		login.Secret = auth.NewSecret(p.User.raw)
	}
	login.Secret.LearnCarried(p.Secret)
	for _, v := range p.Params {
		login.Params = append(login.Params, wire.Param{Name: v.Name.raw, Value: v.Value.raw})
	}
	for _, v := range p.Variables {
		s.startupVariables = append(s.startupVariables, variable.Assignment{Name: v.Name.raw, Value: v.Value.raw})
	}
	s.readOnlyEndpoint = p.ReadOnlyEndpoint
	if p.ProxiedAddr.IsValid() {
		s.setClientAddrFromProxyHeader(p.ProxiedAddr)
	}
	s.initConnSpec(login)
	s.connSpec.clientUser = p.ClientUser.raw
	s.connectedAt, s.settings, s.reportedParams = p.Begun, settings[0], fromByteStringMap(p.Informed)
	s.applyConfig(s.srv.options())
	s.internConnSpec()
	s.policy = s.sessionPolicy
	s.syntax = defaultSyntax
	for _, name := range []string{"standard_conforming_strings", "client_encoding"} {
		if value, known := s.reportedParam(name); known {
			s.syntax.applyParameter(name, value)
		}
	}
	if err := s.srv.registerRestoredSession(s, p.PID, []byte(p.Key.raw)); err != nil {
		return err
	}
	s.db, s.user = s.srv.getOrCreateDatabaseState(login)
	s.traffic = s.loopState.counts.trafficFor(login.Database)
	s.handleSettingsChange()
	for i := range p.Statements {
		st := &p.Statements[i]
		var stmtSettings *backend.Settings
		if st.Settings >= 0 {
			stmtSettings = settings[st.Settings].AtParse
		}
		s.rememberStatement(st.Name.raw, s.db.statements.acquireRestoredStatement(st, stmtSettings, s.db.ChangeCount()))
	}
	s.restoreInput(p.pendingInput())
	return nil
}

// restoreInput puts the unprocessed input that the old process had read into the input buffer.
func (s *session) restoreInput(input []byte) {
	if len(input) == 0 {
		return
	}
	s.acquireRequestState() // the input buffer is part of the request state
	if len(input) <= BufferSize {
		s.clientIn.Attach(s.loop.Borrow())
	} else {
		s.clientIn.Attach(make([]byte, roundUpBufferSize(len(input))))
	}
	s.clientIn.Filled(copy(s.clientIn.Space(), input))
}

// restoreToken restores the session's token state. It fails if a token is invalid or belongs to
// another database system.
func (s *session) restoreToken(p *sessionState) (err error) {
	v := s.srv.board.View()
	position := func(token string) lsn.Position {
		t, parseErr := lsn.ParseToken(token)
		if parseErr == nil && t != (lsn.Token{}) && v.System != 0 && t.System != v.System {
			parseErr = fmt.Errorf("session token belongs to database system %d, but this cluster is system %d", t.System, v.System)
		}
		err = errors.Join(err, parseErr)
		return t.Position
	}
	s.tokenState = memory.ExportedState{Token: position(p.Token), Reported: position(p.Told), Lost: position(p.Lost), ReportDue: p.Owed}.Restore()
	return err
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

// outdatedDDLCount marks a handed-over prepared statement that was prepared before the latest
// schema change. It never equals a database's real count of schema changes.
const outdatedDDLCount = math.MaxUint64

// acquireRestoredStatement returns the registry entry for a prepared statement that the old process has
// handed over. The statement keeps its recorded result type. If it was prepared before a schema
// change, or the shared entry has another result type, the session gets a private entry.
func (s *statementRegistry) acquireRestoredStatement(p *preparedState, settings *backend.Settings, ddlCount uint64) *statement {
	body := []byte(p.Body.raw)
	if p.Params != nil && len(p.Params.raw) > wire.HeaderLen { // an older process does not put the types there
		body = withBuiltinTypes(body, p.Params.raw[wire.HeaderLen:])
	}
	if p.Name.raw == "" {
		return newUnnamedStatement(p.Meaning.raw, body)
	}
	if p.Result != nil && len(p.Result.raw) > maxWholeResultType { // an older process sends all of it
		p.Result.raw = hashResultType(p.Result.raw)
	}
	if !p.Outdated {
		st := s.acquire(p.Meaning.raw, settings, body, ddlCount)
		// A session can have the same text under the settings of different transactions.
		sameSettings := settings == nil || st.settings == nil || maps.Equal(st.settings.Values, settings.Values)
		if sameSettings && (p.Result == nil || storeOnce(&st.resultType, p.Result.raw)) {
			if p.Params != nil {
				st.paramDescription.CompareAndSwap(nil, &p.Params.raw)
			}
			return st
		}
		s.release(st)
	}
	st := s.acquirePrivate(p.Meaning.raw, settings, body, outdatedDDLCount)
	if p.Result != nil {
		st.resultType.Store(&p.Result.raw)
	}
	if p.Params != nil {
		st.paramDescription.Store(&p.Params.raw)
	}
	return st
}
