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

	mu          sync.Mutex                   // guards the following
	settings    map[string]*backend.Settings // by their text: sessions share them
	definitions map[string]uint64            // by database: the other process's last count of their changes
}

// Inherit is the other side of HandOver. Done has to follow.
func (s *Server) Inherit() *Arrivals {
	s.overlaps.Store(true)
	return &Arrivals{srv: s, settings: make(map[string]*backend.Settings), definitions: make(map[string]uint64)}
}

// Done says that the other process serves nobody any more.
func (a *Arrivals) Done() {
	a.srv.acked.Elsewhere(topology.Now())
	a.srv.overlaps.Store(false)
}

// Take makes a session of a client's socket and its state there, and closes the socket if it
// cannot. The client is not listened to before begin(true) is called: the other process has to
// know by then. begin(false) leaves the client to that.
func (a *Arrivals) Take(socket int, state []byte) (begin func(bool), err error) {
	p, err := unpack(state)
	var settings []*backend.Settings
	if err == nil {
		settings, err = a.settingsOf(p)
	}
	if err != nil {
		unix.Close(socket)
		return nil, fmt.Errorf("the session is not understood: %w", err)
	}
	a.noteDefinitions(p)
	h := a.srv.emptiest(nil)
	var x *session
	done := make(chan struct{})
	err = errNotRestored // stands if adopt panics
	posted := h.loop.Post(func() {
		defer close(done)
		x, err = a.adopt(h, socket, p, settings)
	})
	if !posted {
		unix.Close(socket)
		return nil, net.ErrClosed
	}
	if <-done; err != nil {
		return nil, err
	}
	return func(ok bool) {
		h.loop.Post(func() {
			if ok {
				x.greeted, x.stays = true, false
				h.loop.Start(x)
			} else {
				x.end(errEnd)
			}
		})
	}, nil
}

var errNotRestored = errors.New("the new process failed to restore the session: see its log")

// adopt makes a session of a socket and its state. It runs on the loop. If it fails or panics, it
// closes this process's copy of the socket without having read or written, so the other process can
// go on serving the client.
func (a *Arrivals) adopt(h *loopSessions, socket int, p *sessionState, settings []*backend.Settings) (*session, error) {
	client, err := h.loop.Adopt(socket)
	if err != nil {
		h.count.Add(-1)
		return nil, err
	}
	x := a.srv.newSession(h, client)
	x.stays = true // a third process must not get the client while the first may still keep it
	restored := false
	defer func() {
		if !restored {
			x.end(errEnd)
		}
	}()
	if err := x.restore(p, settings); err != nil {
		return nil, err
	}
	restored = true
	return x, nil
}

// settingsOf reads the settings in a state.
func (a *Arrivals) settingsOf(p *sessionState) ([]*backend.Settings, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := make([]*backend.Settings, len(p.Settings))
	for i, raw := range p.Settings {
		all[i] = a.settings[string(raw)]
		if all[i] != nil {
			continue
		}
		var read settingsState
		if err := decode(raw, &read); err != nil {
			return nil, err
		}
		all[i] = &backend.Settings{
			Begun: stringsOf(read.Begun), Others: stringsOf(read.Others), Brought: stringsOf(read.Brought), Values: stringsOf(read.Values),
		}
		a.settings[string(raw)] = all[i]
	}
	return all, nil
}

// noteDefinitions has those of the client's database be looked up anew if they have changed in the
// other process since that was done here.
func (a *Arrivals) noteDefinitions(p *sessionState) {
	a.mu.Lock()
	defer a.mu.Unlock()
	name := cmp.Or(p.DBName.of, p.Database.of)
	if last, known := a.definitions[name]; !known || last != p.Definitions {
		a.definitions[name] = p.Definitions
		a.srv.definitions.Database(name).Stale()
	}
}

// restore makes the session what it was in the other process. It runs on the loop.
func (s *session) restore(p *sessionState, settings []*backend.Settings) error {
	if err := s.recallMemory(p); err != nil {
		return err
	}
	login := backend.Login{User: p.User.of, Database: p.Database.of, DBName: p.DBName.of, Secret: s.srv.auth.RoleSecret(p.User.of), Triggers: p.Triggers}
	if p.ClientUser.of != "" { // a forced user's password is for this database only
		login.Secret = auth.NewSecret(p.User.of)
	}
	login.Secret.LearnCarried(p.Secret)
	for _, v := range p.Params {
		login.Params = append(login.Params, wire.Param{Name: v.Name.of, Value: v.Value.of})
	}
	for _, v := range p.Variables {
		s.brought = append(s.brought, variable.Assignment{Name: v.Name.of, Value: v.Value.of})
	}
	s.aim(login)
	s.access.clientUser = p.ClientUser.of
	s.begun, s.settings, s.params = p.Begun, settings[0], stringsOf(p.Informed)
	s.takeUp(s.srv.options())
	s.shareAccess()
	s.policy = s.standing
	s.dialect = usualDialect
	for _, name := range []string{"standard_conforming_strings", "client_encoding"} {
		if value, known := s.parameter(name); known {
			s.dialect.note(name, value)
		}
	}
	if err := s.srv.readmit(s, p.PID, []byte(p.Key.of)); err != nil {
		return err
	}
	s.db, s.user = s.srv.enter(login)
	s.traffic = s.peers.counts.of(login.Database)
	s.settingsChanged()
	for i := range p.Statements {
		st := &p.Statements[i]
		var under *backend.Settings
		if st.Settings >= 0 {
			under = settings[st.Settings]
		}
		s.learn(st.Name.of, s.db.statements.resume(st, under, s.db.Changes()))
	}
	s.restoreInput(p.input())
	return nil
}

// restoreInput puts what the other process had read from the client into the input buffer.
func (s *session) restoreInput(input []byte) {
	if len(input) == 0 {
		return
	}
	s.lendDesk() // which holds the buffer
	if len(input) <= BufferSize {
		s.in.Attach(s.loop.Borrow())
	} else {
		s.in.Attach(make([]byte, roundUp(len(input))))
	}
	s.in.Filled(copy(s.in.Space(), input))
}

// recallMemory takes over what the session has written and seen.
func (s *session) recallMemory(p *sessionState) (err error) {
	v := s.srv.board.View()
	position := func(token string) lsn.Position {
		t, wrong := lsn.ParseToken(token)
		if wrong == nil && t != (lsn.Token{}) && v.System != 0 && t.System != v.System {
			wrong = fmt.Errorf("it was served by the database system %d, and this one is %d", t.System, v.System)
		}
		err = errors.Join(err, wrong)
		return t.Position
	}
	s.memory = memory.Carried{Token: position(p.Token), Told: position(p.Told), Lost: position(p.Lost), Owed: p.Owed}.Memory()
	return err
}

// readmit is register for a client that has its process id and key from the other process.
func (s *Server) readmit(x *session, pid uint32, key []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.byPID[pid] != nil {
		return fmt.Errorf("the process id %d is another client's here", pid)
	}
	x.pid, x.key = pid, string(key)
	s.mu.byPID[pid] = x
	if err := s.countLocked(x, Policy{}); err != nil { // who is in stays in, whatever the limits are now
		return err
	}
	x.entered = true
	s.entered.Add(1)
	return nil
}

// outdated is the count of schema changes of statements that were prepared before the last one,
// in another process.
const outdated = math.MaxUint64

// resume is take for a statement that another process knew. What that knew of its result still
// counts: if others know it otherwise here, the entry is not shared with them.
func (s *statements) resume(p *preparedState, settings *backend.Settings, schema uint64) *statement {
	body := []byte(p.Body.of)
	if p.Name.of == "" {
		return newUnnamed(p.Meaning.of, body)
	}
	if !p.Outdated {
		st := s.take(p.Meaning.of, settings, body, schema)
		if p.Result == nil || st.result.CompareAndSwap(nil, &p.Result.of) || *st.result.Load() == p.Result.of {
			if p.Params != nil {
				st.params.CompareAndSwap(nil, &p.Params.of)
			}
			return st
		}
		s.drop(st)
	}
	st := newNamed(p.Meaning.of, settings, body, outdated)
	st.refs = 1
	if p.Result != nil {
		st.result.Store(&p.Result.of)
	}
	if p.Params != nil {
		st.params.Store(&p.Params.of)
	}
	return st
}
