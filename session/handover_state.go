package session

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/wire"
)

// sessionState is a session between two transactions, as JSON. The other process may be of an older
// version, or of a newer one. So a field that says nothing is left out, and who meets one that he
// does not know leaves the client where it is. Fields can be added, then; they cannot change
// their meaning but with the version.
type sessionState struct {
	Version int `json:"version"`

	PID   uint32    `json:"pid"` // what the client was told, for cancelling
	Key   octets    `json:"key"`
	Begun time.Time `json:"begun"`

	User     octets         `json:"user"`
	Database octets         `json:"database"`
	DBName   octets         `json:"dbname,omitzero"`
	Params   []startupParam `json:"params,omitempty"`   // that its server connections are opened with
	Triggers bool           `json:"triggers,omitempty"` // run when they are
	Secret   auth.Carried   `json:"secret,omitzero"`    // opens the servers

	ClientUser octets `json:"client_user,omitzero"` // the client's own name, if User is a forced user

	Variables []startupParam `json:"variables,omitempty"` // the proxy's, as the client has asked for them at its login

	// What it has written and seen, as tokens.
	Token string `json:"token,omitempty"`
	Told  string `json:"told,omitempty"`
	Lost  string `json:"lost,omitempty"`
	Owed  bool   `json:"owed,omitempty"`

	Definitions uint64 `json:"definitions,omitempty"` // counts changes of them in its database that went through the process

	Settings   []json.RawMessage `json:"settings"` // each a settingsState: the session's own, then those that statements were prepared under
	Informed   map[octets]octets `json:"informed,omitempty"`
	Statements []preparedState   `json:"statements,omitempty"`

	// Input is what was read from the client and has not been processed. It begins at a message
	// boundary and may end anywhere.
	Input []byte `json:"input,omitempty"`

	// Unread is Input as the first release sends it. This version never sets it: that release accepts
	// such a session and then loses its input, whereas it refuses the field that it does not know.
	Unread octets `json:"unread,omitzero"`
}

const stateVersion = 1

// startupParam is a startup parameter.
type startupParam struct {
	Name  octets `json:"name"`
	Value octets `json:"value"`
}

// settingsState is backend.Settings.
type settingsState struct {
	Begun   map[octets]octets `json:"begun,omitempty"`
	Others  map[octets]octets `json:"others,omitempty"`
	Brought map[octets]octets `json:"brought,omitempty"`
	Values  map[octets]octets `json:"values,omitempty"`
}

// preparedState is a prepared statement.
type preparedState struct {
	Name     octets  `json:"name,omitzero"` // none: it is the unnamed one
	Body     octets  `json:"body"`          // of the Parse message, after the name
	Meaning  octets  `json:"meaning,omitzero"`
	Settings int     `json:"settings,omitempty"` // their number; -1: none
	Result   *octets `json:"result,omitempty"`   // its type when it was first prepared
	Params   *octets `json:"params,omitempty"`   // the server's description of them
	Outdated bool    `json:"outdated,omitempty"` // definitions have changed since
}

// octets is a string of any bytes, which JSON has no room for: each is a character there.
type octets struct{ of string }

// MarshalText implements encoding.TextMarshaler.
func (t octets) MarshalText() ([]byte, error) {
	b := make([]byte, 0, len(t.of))
	for i := range len(t.of) {
		b = append(b, string(rune(t.of[i]))...)
	}
	return b, nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *octets) UnmarshalText(coded []byte) error {
	b := make([]byte, 0, len(coded))
	for _, r := range string(coded) {
		if r > 0xff {
			return fmt.Errorf("%q is no byte", r)
		}
		b = append(b, byte(r))
	}
	t.of = string(b)
	return nil
}

func octetsOf(m map[string]string) map[octets]octets {
	if m == nil {
		return nil
	}
	all := make(map[octets]octets, len(m))
	for name, value := range m {
		all[octets{name}] = octets{value}
	}
	return all
}

func stringsOf(m map[octets]octets) map[string]string {
	if m == nil {
		return nil
	}
	all := make(map[string]string, len(m))
	for name, value := range m {
		all[name.of] = value.of
	}
	return all
}

// stateOf packs what needs nobody to be asked.
func stateOf(s *session) *sessionState {
	login := &s.access.login
	l := &sessionState{
		Version: stateVersion, PID: s.pid, Key: octets{s.key}, Begun: s.begun.Round(0),
		User: octets{login.User}, Database: octets{login.Database}, DBName: octets{login.DBName}, Triggers: login.Triggers, Secret: login.Secret.Carry(),
		ClientUser: octets{s.access.clientUser}, Informed: octetsOf(s.params), Input: s.in.Bytes(),
	}
	for _, p := range login.Params {
		l.Params = append(l.Params, startupParam{octets{p.Name}, octets{p.Value}})
	}
	for _, v := range s.brought {
		l.Variables = append(l.Variables, startupParam{octets{v.Name}, octets{v.Value}})
	}
	var packed []*backend.Settings
	number := func(settings *backend.Settings) int {
		if settings == nil {
			return -1
		}
		if i := slices.Index(packed, settings); i >= 0 {
			return i
		}
		packed = append(packed, settings)
		w, _ := json.Marshal(settingsState{octetsOf(settings.Begun), octetsOf(settings.Others), octetsOf(settings.Brought), octetsOf(settings.Values)}) // nothing in it can fail
		l.Settings = append(l.Settings, w)
		return len(packed) - 1
	}
	number(s.settings)
	schema := s.db.Changes()
	l.Definitions = schema
	pack := func(name string, st *statement) {
		p := preparedState{Name: octets{name}, Body: octets{string(st.body)}, Meaning: octets{st.meaning}, Settings: number(st.settings), Outdated: !st.unnamed && st.schema != schema}
		if result := st.result.Load(); result != nil {
			p.Result = &octets{*result}
		}
		if params := st.params.Load(); params != nil {
			p.Params = &octets{*params}
		}
		l.Statements = append(l.Statements, p)
	}
	if s.unnamed != nil {
		pack("", s.unnamed)
	}
	for _, name := range slices.Sorted(maps.Keys(s.statements)) {
		pack(name, s.statements[name])
	}
	return l
}

// input returns the client's unprocessed input, whichever version sent the state.
func (p *sessionState) input() []byte {
	if p.Unread.of != "" {
		return []byte(p.Unread.of)
	}
	return p.Input
}

// encode returns the state as JSON. false: it is more than can be carried.
func (p *sessionState) encode() ([]byte, bool) {
	b, err := json.Marshal(p)
	return b, err == nil && len(b) <= maxState
}

// maxState is less than a message between processes may be long.
const maxState = 15 << 20

// unpack reads a state, and refuses what this version does not understand.
func unpack(b []byte) (*sessionState, error) {
	var l sessionState
	if err := decode(b, &l); err != nil {
		return nil, err
	}
	if l.Version != stateVersion {
		return nil, fmt.Errorf("it is of version %d, not %d", l.Version, stateVersion)
	}
	if l.PID == 0 || l.Key.of == "" || l.User.of == "" || l.Database.of == "" || len(l.Settings) == 0 || len(l.Input) > 0 && l.Unread.of != "" {
		return nil, errors.New("something is missing, or there is too much")
	}
	for _, p := range l.Statements {
		_, types, ok := wire.CString([]byte(p.Body.of))
		if !ok || len(types) < 2 || p.Settings < -1 || p.Settings >= len(l.Settings) {
			return nil, fmt.Errorf("the statement %q cannot be prepared", p.Name.of)
		}
	}
	return &l, nil
}

// decode reads JSON all of which is known.
func decode(b []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return err
	}
	if _, err := d.Token(); err != io.EOF {
		return errors.New("there is something behind it")
	}
	return nil
}
