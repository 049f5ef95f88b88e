package sessionstate

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/wire"
)

// stateJSON is the JSON form of State. Its tags are released, and must not change.
type stateJSON struct {
	Version int `json:"version"`

	PID   uint32     `json:"pid"`
	Key   byteString `json:"key"`
	Begun time.Time  `json:"begun"`

	User     byteString   `json:"user"`
	Database byteString   `json:"database"`
	DBName   byteString   `json:"dbname,omitzero"`
	Params   []paramJSON  `json:"params,omitempty"`
	Triggers bool         `json:"triggers,omitempty"`
	Secret   auth.Carried `json:"secret,omitzero"`

	ClientUser byteString `json:"client_user,omitzero"`

	// A release that does not know ReadOnlyEndpoint refuses the client, and so never lets it write.
	ReadOnlyEndpoint bool           `json:"read_only_endpoint,omitempty"`
	ProxiedAddr      netip.AddrPort `json:"proxied_addr,omitzero"`

	Variables []paramJSON `json:"variables,omitempty"`

	Tokens

	Definitions uint64 `json:"definitions,omitempty"`

	// Settings holds encoded settingsJSON values. The first is the session's own; the others
	// belong to its prepared statements.
	Settings   []json.RawMessage         `json:"settings"`
	Informed   map[byteString]byteString `json:"informed,omitempty"`
	Statements []statementJSON           `json:"statements,omitempty"`

	Input []byte `json:"input,omitempty"`

	// Unread is the field in which the first release of lsnproxy sends the client's unprocessed
	// input. This version reads it but sends the field Input instead. If it sent Unread, a process
	// of the first release would accept the session and lose the input. Input is unknown to that
	// release, which therefore refuses the session.
	Unread byteString `json:"unread,omitzero"`
}

const version = 1

// noSettings is the settings index of a statement that has none.
const noSettings = -1

// paramJSON is the JSON form of a startup parameter, including the lsnproxy.* parameters.
type paramJSON struct {
	Name  byteString `json:"name"`
	Value byteString `json:"value"`
}

// settingsJSON is the JSON form of backend.Settings.
type settingsJSON struct {
	Begun   map[byteString]byteString `json:"begun,omitempty"`
	Others  map[byteString]byteString `json:"others,omitempty"`
	Brought map[byteString]byteString `json:"brought,omitempty"`
	Values  map[byteString]byteString `json:"values,omitempty"`

	ChangedAs byteString `json:"changed_as,omitzero"`
}

// statementJSON is the JSON form of Statement.
type statementJSON struct {
	Name     byteString  `json:"name,omitzero"`
	Body     byteString  `json:"body"`
	Meaning  byteString  `json:"meaning,omitzero"`
	Settings int         `json:"settings,omitempty"` // index into stateJSON.Settings, or noSettings
	Result   *byteString `json:"result,omitempty"`
	Params   *byteString `json:"params,omitempty"`
	Outdated bool        `json:"outdated,omitempty"`
}

// pendingInput returns the client's unprocessed input, whichever version sent the state.
func (p *stateJSON) pendingInput() []byte {
	if p.Unread.raw != "" {
		return []byte(p.Unread.raw)
	}
	return p.Input
}

// encode returns the state as JSON, and false if it exceeds maxEncodedSize.
func (p *stateJSON) encode() ([]byte, bool) {
	b, err := json.Marshal(p)
	return b, err == nil && len(b) <= maxEncodedSize
}

// maxEncodedSize limits an encoded session state. It is below the size limit for messages between
// the two processes.
const maxEncodedSize = 15 << 20

// decodeStateJSON decodes and validates a session state. It rejects other versions and unknown
// fields.
func decodeStateJSON(b []byte) (*stateJSON, error) {
	var state stateJSON
	if err := decodeStrictJSON(b, &state); err != nil {
		return nil, err
	}
	if state.Version != version {
		return nil, fmt.Errorf("unsupported version %d, expected %d", state.Version, version)
	}
	if state.PID == 0 || state.Key.raw == "" || state.User.raw == "" || state.Database.raw == "" || len(state.Settings) == 0 || len(state.Input) > 0 && state.Unread.raw != "" {
		return nil, errors.New("a required field is missing, or both input fields are set")
	}
	for _, p := range state.Statements {
		_, types, ok := wire.CString([]byte(p.Body.raw))
		if !ok || len(types) < 2 || p.Settings < noSettings || p.Settings >= len(state.Settings) {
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
