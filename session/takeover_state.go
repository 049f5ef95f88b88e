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

	PID   uint32     `json:"pid"` // what the client was told, for cancelling
	Key   byteString `json:"key"`
	Begun time.Time  `json:"begun"`

	User     byteString     `json:"user"`
	Database byteString     `json:"database"`
	DBName   byteString     `json:"dbname,omitzero"`
	Params   []startupParam `json:"params,omitempty"`   // that its server connections are opened with
	Triggers bool           `json:"triggers,omitempty"` // run when they are
	Secret   auth.Carried   `json:"secret,omitzero"`    // opens the servers

	ClientUser byteString `json:"client_user,omitzero"` // the client's own name, if User is a forced user

	Variables []startupParam `json:"variables,omitempty"` // the proxy's, as the client has asked for them at its login

	// What it has written and seen, as tokens.
	Token string `json:"token,omitempty"`
	Told  string `json:"told,omitempty"`
	Lost  string `json:"lost,omitempty"`
	Owed  bool   `json:"owed,omitempty"`

	Definitions uint64 `json:"definitions,omitempty"` // counts changes of them in its database that went through the process

	Settings   []json.RawMessage         `json:"settings"` // each a settingsState: the session's own, then those that statements were prepared under
	Informed   map[byteString]byteString `json:"informed,omitempty"`
	Statements []preparedState           `json:"statements,omitempty"`

	// Input is what was read from the client and has not been processed. It begins at a message
	// boundary and may end anywhere.
	Input []byte `json:"input,omitempty"`

	// Unread is Input as the first release sends it. This version never sets it: that release accepts
	// such a session and then loses its input, whereas it refuses the field that it does not know.
	Unread byteString `json:"unread,omitzero"`
}

const stateVersion = 1

// startupParam is a startup parameter.
type startupParam struct {
	Name  byteString `json:"name"`
	Value byteString `json:"value"`
}

// settingsState is backend.Settings.
type settingsState struct {
	Begun   map[byteString]byteString `json:"begun,omitempty"`
	Others  map[byteString]byteString `json:"others,omitempty"`
	Brought map[byteString]byteString `json:"brought,omitempty"`
	Values  map[byteString]byteString `json:"values,omitempty"`
}

// preparedState is a prepared statement.
type preparedState struct {
	Name     byteString  `json:"name,omitzero"` // none: it is the unnamed one
	Body     byteString  `json:"body"`          // of the Parse message, after the name
	Meaning  byteString  `json:"meaning,omitzero"`
	Settings int         `json:"settings,omitempty"` // their number; -1: none
	Result   *byteString `json:"result,omitempty"`   // its type when it was first prepared
	Params   *byteString `json:"params,omitempty"`   // the server's description of them
	Outdated bool        `json:"outdated,omitempty"` // definitions have changed since
}

// byteString is a string of any bytes, which JSON has no room for: each is a character there.
type byteString struct{ raw string }

// MarshalText implements encoding.TextMarshaler.
func (t byteString) MarshalText() ([]byte, error) {
	b := make([]byte, 0, len(t.raw))
	for i := range len(t.raw) {
		b = append(b, string(rune(t.raw[i]))...)
	}
	return b, nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *byteString) UnmarshalText(coded []byte) error {
	b := make([]byte, 0, len(coded))
	for _, r := range string(coded) {
		if r > 0xff {
			return fmt.Errorf("%q is no byte", r)
		}
		b = append(b, byte(r))
	}
	t.raw = string(b)
	return nil
}

func toByteStringMap(m map[string]string) map[byteString]byteString {
	if m == nil {
		return nil
	}
	all := make(map[byteString]byteString, len(m))
	for name, value := range m {
		all[byteString{name}] = byteString{value}
	}
	return all
}

func fromByteStringMap(m map[byteString]byteString) map[string]string {
	if m == nil {
		return nil
	}
	all := make(map[string]string, len(m))
	for name, value := range m {
		all[name.raw] = value.raw
	}
	return all
}

// newSessionState packs what needs nobody to be asked.
func newSessionState(s *session) *sessionState {
	login := &s.connSpec.login
	state := &sessionState{
		Version: stateVersion, PID: s.pid, Key: byteString{s.cancelKey}, Begun: s.connectedAt.Round(0),
		User: byteString{login.User}, Database: byteString{login.Database}, DBName: byteString{login.DBName}, Triggers: login.Triggers, Secret: login.Secret.Carry(),
		ClientUser: byteString{s.connSpec.clientUser}, Informed: toByteStringMap(s.reportedParams), Input: s.clientIn.Bytes(),
	}
	for _, p := range login.Params {
		state.Params = append(state.Params, startupParam{byteString{p.Name}, byteString{p.Value}})
	}
	for _, v := range s.startupVariables {
		state.Variables = append(state.Variables, startupParam{byteString{v.Name}, byteString{v.Value}})
	}
	var seen []*backend.Settings
	settingsIndex := func(settings *backend.Settings) int {
		if settings == nil {
			return -1
		}
		if i := slices.Index(seen, settings); i >= 0 {
			return i
		}
		seen = append(seen, settings)
		w, _ := json.Marshal(settingsState{toByteStringMap(settings.Begun), toByteStringMap(settings.Others), toByteStringMap(settings.Brought), toByteStringMap(settings.Values)}) // nothing in it can fail
		state.Settings = append(state.Settings, w)
		return len(seen) - 1
	}
	settingsIndex(s.settings)
	ddlCount := s.db.ChangeCount()
	state.Definitions = ddlCount
	addStatement := func(name string, st *statement) {
		p := preparedState{Name: byteString{name}, Body: byteString{string(st.body)}, Meaning: byteString{st.parseContext}, Settings: settingsIndex(st.settings), Outdated: !st.unnamed && st.ddlCount != ddlCount}
		if result := st.resultType.Load(); result != nil {
			p.Result = &byteString{*result}
		}
		if params := st.paramDescription.Load(); params != nil {
			p.Params = &byteString{*params}
		}
		state.Statements = append(state.Statements, p)
	}
	if s.unnamed != nil {
		addStatement("", s.unnamed)
	}
	for _, name := range slices.Sorted(maps.Keys(s.statements)) {
		addStatement(name, s.statements[name])
	}
	return state
}

// pendingInput returns the client's unprocessed input, whichever version sent the state.
func (p *sessionState) pendingInput() []byte {
	if p.Unread.raw != "" {
		return []byte(p.Unread.raw)
	}
	return p.Input
}

// encode returns the state as JSON. false: it is more than can be carried.
func (p *sessionState) encode() ([]byte, bool) {
	b, err := json.Marshal(p)
	return b, err == nil && len(b) <= maxStateBytes
}

// maxStateBytes is less than a message between processes may be long.
const maxStateBytes = 15 << 20

// decodeSessionState reads a state, and refuses what this version does not understand.
func decodeSessionState(b []byte) (*sessionState, error) {
	var state sessionState
	if err := decodeStrictJSON(b, &state); err != nil {
		return nil, err
	}
	if state.Version != stateVersion {
		return nil, fmt.Errorf("it is of version %d, not %d", state.Version, stateVersion)
	}
	if state.PID == 0 || state.Key.raw == "" || state.User.raw == "" || state.Database.raw == "" || len(state.Settings) == 0 || len(state.Input) > 0 && state.Unread.raw != "" {
		return nil, errors.New("something is missing, or there is too much")
	}
	for _, p := range state.Statements {
		_, types, ok := wire.CString([]byte(p.Body.raw))
		if !ok || len(types) < 2 || p.Settings < -1 || p.Settings >= len(state.Settings) {
			return nil, fmt.Errorf("the statement %q cannot be prepared", p.Name.raw)
		}
	}
	return &state, nil
}

// decodeStrictJSON reads JSON all of which is known.
func decodeStrictJSON(b []byte, v any) error {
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
