package session

import (
	"cmp"
	"errors"
	"fmt"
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

// Arrivals are the clients that come from the process whose place this one takes.
type Arrivals struct {
	srv *Server

	mu        sync.Mutex                   // guards the following
	settings  map[string]*backend.Settings // by their text: sessions share them
	ddlCounts map[string]uint64            // by database: the other process's last count of their changes
}

// Inherit is the other side of HandOver. Done has to follow.
func (s *Server) Inherit() *Arrivals {
	s.otherProcessActive.Store(true)
	return &Arrivals{srv: s, settings: make(map[string]*backend.Settings), ddlCounts: make(map[string]uint64)}
}

// Done says that the other process serves nobody any more.
func (a *Arrivals) Done() {
	a.srv.acked.RecordExternalCommits(topology.Now())
	a.srv.otherProcessActive.Store(false)
}

// Take makes a session of a client's socket and its state there, and closes the socket if it
// cannot. The client is not listened to before begin(true) is called: the other process has to
// know by then. begin(false) leaves the client to that.
func (a *Arrivals) Take(socket int, state []byte) (begin func(bool), err error) {
	p, err := decodeSessionState(state)
	var settings []*backend.Settings
	if err == nil {
		settings, err = a.decodeSettings(p)
	}
	if err != nil {
		unix.Close(socket)
		return nil, fmt.Errorf("the session is not understood: %w", err)
	}
	a.invalidateCatalogIfChanged(p)
	ls := a.srv.reserveLeastLoadedLoop(nil)
	var x *session
	done := make(chan struct{})
	err = errNotRestored // stands if adopt panics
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

var errNotRestored = errors.New("the new process failed to restore the session: see its log")

// adoptClient makes a session of a socket and its state. It runs on the loop. If it fails or panics, it
// closes this process's copy of the socket without having read or written, so the other process can
// go on serving the client.
func (a *Arrivals) adoptClient(ls *loopState, socket int, p *sessionState, settings []*backend.Settings) (*session, error) {
	client, err := ls.loop.Adopt(socket)
	if err != nil {
		ls.numClients.Add(-1)
		return nil, err
	}
	x := a.srv.newSession(ls, client)
	x.noHandOver = true // a third process must not get the client while the first may still keep it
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

// decodeSettings reads the settings in a state.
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
		}
		a.settings[string(raw)] = all[i]
	}
	return all, nil
}

// invalidateCatalogIfChanged has those of the client's database be looked up anew if they have changed in the
// other process since that was done here.
func (a *Arrivals) invalidateCatalogIfChanged(p *sessionState) {
	a.mu.Lock()
	defer a.mu.Unlock()
	name := cmp.Or(p.DBName.raw, p.Database.raw)
	if last, known := a.ddlCounts[name]; !known || last != p.Definitions {
		a.ddlCounts[name] = p.Definitions
		a.srv.catalogs.Database(name).Invalidate()
	}
}

// restoreState makes the session what it was in the other process. It runs on the loop.
func (s *session) restoreState(p *sessionState, settings []*backend.Settings) error {
	if err := s.restoreToken(p); err != nil {
		return err
	}
	login := backend.Login{User: p.User.raw, Database: p.Database.raw, DBName: p.DBName.raw, Secret: s.srv.auth.RoleSecret(p.User.raw), Triggers: p.Triggers}
	if p.ClientUser.raw != "" { // a forced user's password is for this database only
		login.Secret = auth.NewSecret(p.User.raw)
	}
	login.Secret.LearnCarried(p.Secret)
	for _, v := range p.Params {
		login.Params = append(login.Params, wire.Param{Name: v.Name.raw, Value: v.Value.raw})
	}
	for _, v := range p.Variables {
		s.startupVariables = append(s.startupVariables, variable.Assignment{Name: v.Name.raw, Value: v.Value.raw})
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
	if err := s.srv.registerRestored(s, p.PID, []byte(p.Key.raw)); err != nil {
		return err
	}
	s.db, s.user = s.srv.openDatabase(login)
	s.traffic = s.loopState.counts.trafficFor(login.Database)
	s.handleSettingsChange()
	for i := range p.Statements {
		st := &p.Statements[i]
		var stmtSettings *backend.Settings
		if st.Settings >= 0 {
			stmtSettings = settings[st.Settings]
		}
		s.rememberStatement(st.Name.raw, s.db.statements.acquireRestored(st, stmtSettings, s.db.ChangeCount()))
	}
	s.restoreInput(p.pendingInput())
	return nil
}

// restoreInput puts what the other process had read from the client into the input buffer.
func (s *session) restoreInput(input []byte) {
	if len(input) == 0 {
		return
	}
	s.acquireRequestState() // which holds the buffer
	if len(input) <= BufferSize {
		s.clientIn.Attach(s.loop.Borrow())
	} else {
		s.clientIn.Attach(make([]byte, roundUpBufferSize(len(input))))
	}
	s.clientIn.Filled(copy(s.clientIn.Space(), input))
}

// restoreToken takes over what the session has written and seen.
func (s *session) restoreToken(p *sessionState) (err error) {
	v := s.srv.board.View()
	position := func(token string) lsn.Position {
		t, parseErr := lsn.ParseToken(token)
		if parseErr == nil && t != (lsn.Token{}) && v.System != 0 && t.System != v.System {
			parseErr = fmt.Errorf("it was served by the database system %d, and this one is %d", t.System, v.System)
		}
		err = errors.Join(err, parseErr)
		return t.Position
	}
	s.tokenState = memory.ExportedState{Token: position(p.Token), Reported: position(p.Told), Lost: position(p.Lost), ReportDue: p.Owed}.Memory()
	return err
}

// registerRestored is register for a client that has its process id and key from the other process.
func (s *Server) registerRestored(x *session, pid uint32, key []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.byPID[pid] != nil {
		return fmt.Errorf("the process id %d is another client's here", pid)
	}
	x.pid, x.cancelKey = pid, string(key)
	s.mu.byPID[pid] = x
	if err := s.countClientLocked(x, Policy{}); err != nil { // who is in stays in, whatever the limits are now
		return err
	}
	x.authenticated = true
	s.numAuthenticated.Add(1)
	return nil
}

// outdatedDDLCount is the count of schema changes of statements that were prepared before the last one,
// in another process.
const outdatedDDLCount = math.MaxUint64

// acquireRestored is take for a statement that another process knew. What that knew of its result still
// counts: if others know it otherwise here, the entry is not shared with them.
func (s *statementRegistry) acquireRestored(p *preparedState, settings *backend.Settings, ddlCount uint64) *statement {
	body := []byte(p.Body.raw)
	if p.Name.raw == "" {
		return newUnnamedStatement(p.Meaning.raw, body)
	}
	if !p.Outdated {
		st := s.acquire(p.Meaning.raw, settings, body, ddlCount)
		if p.Result == nil || st.resultType.CompareAndSwap(nil, &p.Result.raw) || *st.resultType.Load() == p.Result.raw {
			if p.Params != nil {
				st.paramDescription.CompareAndSwap(nil, &p.Params.raw)
			}
			return st
		}
		s.release(st)
	}
	st := newNamedStatement(p.Meaning.raw, settings, body, outdatedDDLCount)
	st.refs = 1
	if p.Result != nil {
		st.resultType.Store(&p.Result.raw)
	}
	if p.Params != nil {
		st.paramDescription.Store(&p.Params.raw)
	}
	return st
}
