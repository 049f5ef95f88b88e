package session

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/wire"
)

// sessionState is the JSON form of a session between transactions. The receiving process may be an
// older or newer version. So empty fields are omitted, and a process that finds an unknown field
// refuses the client, which stays in the old process. Fields can therefore be added freely, but
// changing the meaning of one requires a new Version.
type sessionState struct {
	Version int `json:"version"`

	PID   uint32     `json:"pid"` // the process ID sent to the client in BackendKeyData
	Key   byteString `json:"key"`
	Begun time.Time  `json:"begun"`

	User     byteString     `json:"user"`
	Database byteString     `json:"database"`
	DBName   byteString     `json:"dbname,omitzero"`
	Params   []startupParam `json:"params,omitempty"`   // startup parameters of the session's server connections
	Triggers bool           `json:"triggers,omitempty"` // the database has login triggers
	Secret   auth.Carried   `json:"secret,omitzero"`    // credentials for logging in to the servers

	// the user name that the client sent, if the configuration replaces it with User
	ClientUser byteString `json:"client_user,omitzero"`

	// ReadOnlyEndpoint is true if the client connected to the read-only listener. An older version
	// that does not know this field refuses the client, and so never lets the client write.
	ReadOnlyEndpoint bool           `json:"read_only_endpoint,omitempty"`
	ProxiedAddr      netip.AddrPort `json:"proxied_addr,omitzero"` // the client's address, if a load balancer conveyed it

	Variables []startupParam `json:"variables,omitempty"` // lsnproxy.* settings from the client's startup packet

	// These fields hold the session's token state. Token is the current token, Told is the token
	// last reported to the client, and Lost is the position of a lost write. Owed is true if the
	// token must be reported again.
	Token string `json:"token,omitempty"`
	Told  string `json:"told,omitempty"`
	Lost  string `json:"lost,omitempty"`
	Owed  bool   `json:"owed,omitempty"`

	Definitions uint64 `json:"definitions,omitempty"` // number of schema changes that the sending process has seen in the database

	// Settings holds encoded settingsState values. The first is the session's own; the others
	// belong to its prepared statements.
	Settings   []json.RawMessage         `json:"settings"`
	Informed   map[byteString]byteString `json:"informed,omitempty"`
	Statements []preparedState           `json:"statements,omitempty"`

	// Input holds the bytes that were read from the client but not yet processed. It begins at a
	// message boundary and may end anywhere.
	Input []byte `json:"input,omitempty"`

	// Unread is the field in which the first release of lsnproxy sends the client's unprocessed
	// input. This version reads it but sends the field Input instead. If it sent Unread, a process
	// of the first release would accept the session and lose the input. Input is unknown to that
	// release, which therefore refuses the session.
	Unread byteString `json:"unread,omitzero"`
}

const stateVersion = 1

// startupParam is the JSON form of a startup parameter, including the lsnproxy.* parameters.
type startupParam struct {
	Name  byteString `json:"name"`
	Value byteString `json:"value"`
}

// settingsState is the JSON form of backend.Settings.
type settingsState struct {
	Begun   map[byteString]byteString `json:"begun,omitempty"`
	Others  map[byteString]byteString `json:"others,omitempty"`
	Brought map[byteString]byteString `json:"brought,omitempty"`
	Values  map[byteString]byteString `json:"values,omitempty"`

	ChangedAs byteString `json:"changed_as,omitzero"`
}

// preparedState is the JSON form of a prepared statement.
type preparedState struct {
	Name     byteString  `json:"name,omitzero"` // empty for the unnamed statement
	Body     byteString  `json:"body"`          // the Parse message after the statement name
	Meaning  byteString  `json:"meaning,omitzero"`
	Settings int         `json:"settings,omitempty"` // index into sessionState.Settings, or -1
	Result   *byteString `json:"result,omitempty"`   // the result type when the statement was first prepared
	Params   *byteString `json:"params,omitempty"`   // the server's ParameterDescription
	Outdated bool        `json:"outdated,omitempty"` // the schema has changed since the statement was prepared
}

// byteString is a string of arbitrary bytes. JSON strings must be valid Unicode, so each byte is
// encoded as the code point with the same value.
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
			return fmt.Errorf("character %q does not encode a byte", r)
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

// newSessionState returns the session's state without the token fields, which exportState fills in.
func newSessionState(s *session) *sessionState {
	login := &s.connSpec.login
	state := &sessionState{
		Version: stateVersion, PID: s.pid, Key: byteString{s.cancelKey}, Begun: s.connectedAt.Round(0),
		User: byteString{login.User}, Database: byteString{login.Database}, DBName: byteString{login.DBName}, Triggers: login.Triggers, Secret: login.Secret.Carry(),
		ClientUser: byteString{s.connSpec.clientUser}, Informed: toByteStringMap(s.reportedParams), Input: s.clientIn.Bytes(),
	}
	state.ReadOnlyEndpoint = s.readOnlyEndpoint
	if s.proxied {
		state.ProxiedAddr = s.client.RemoteAddr().(*net.TCPAddr).AddrPort()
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
		w, _ := json.Marshal(settingsState{ // marshalling this type cannot fail
			toByteStringMap(settings.Begun), toByteStringMap(settings.Others), toByteStringMap(settings.Brought), toByteStringMap(settings.Values),
			byteString{settings.ChangedAs},
		})
		state.Settings = append(state.Settings, w)
		return len(seen) - 1
	}
	settingsIndex(s.settings)
	ddlCount := s.db.ChangeCount()
	state.Definitions = ddlCount
	addStatement := func(name string, st *statement) {
		p := preparedState{Name: byteString{name}, Body: byteString{string(st.portableBody())}, Meaning: byteString{st.parseContext}, Settings: settingsIndex(st.settings), Outdated: !st.unnamed && st.ddlCount != ddlCount}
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

// encode returns the state as JSON, and false if it exceeds maxStateBytes.
func (p *sessionState) encode() ([]byte, bool) {
	b, err := json.Marshal(p)
	return b, err == nil && len(b) <= maxStateBytes
}

// maxStateBytes limits an encoded session state. It is below the size limit for messages between
// the two processes.
const maxStateBytes = 15 << 20

// decodeSessionState decodes and validates a session state. It rejects other versions and unknown
// fields.
func decodeSessionState(b []byte) (*sessionState, error) {
	var state sessionState
	if err := decodeStrictJSON(b, &state); err != nil {
		return nil, err
	}
	if state.Version != stateVersion {
		return nil, fmt.Errorf("unsupported version %d, expected %d", state.Version, stateVersion)
	}
	if state.PID == 0 || state.Key.raw == "" || state.User.raw == "" || state.Database.raw == "" || len(state.Settings) == 0 || len(state.Input) > 0 && state.Unread.raw != "" {
		return nil, errors.New("a required field is missing, or both input fields are set")
	}
	for _, p := range state.Statements {
		_, types, ok := wire.CString([]byte(p.Body.raw))
		if !ok || len(types) < 2 || p.Settings < -1 || p.Settings >= len(state.Settings) {
			return nil, fmt.Errorf("invalid prepared statement %q", p.Name.raw)
		}
	}
	return &state, nil
}

// decodeStrictJSON decodes b into v, and rejects unknown fields and trailing data.
func decodeStrictJSON(b []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return err
	}
	if _, err := d.Token(); err != io.EOF {
		return errors.New("unexpected data after the JSON value")
	}
	return nil
}
