package sessionstate

import (
	"encoding/json"
	"sync"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Decoder decodes the sessions of one take-over. Equal settings are shared between the sessions, as
// they were in the old process. It is safe for concurrent use.
type Decoder struct {
	atParse func(*backend.Settings) *backend.Settings

	mu       sync.Mutex
	settings map[string]*backend.Settings // keyed by their JSON text
}

// NewDecoder returns a Decoder. atParse computes the field AtParse of decoded settings, which cannot
// be changed once they are shared.
func NewDecoder(atParse func(*backend.Settings) *backend.Settings) *Decoder {
	return &Decoder{atParse: atParse, settings: make(map[string]*backend.Settings)}
}

// Decode decodes and validates a state. It rejects other versions and unknown fields. The tokens
// depend on the cluster, and are validated by [Tokens.Positions].
func (d *Decoder) Decode(b []byte) (*State, error) {
	j, err := decodeStateJSON(b)
	if err != nil {
		return nil, err
	}
	settings, err := d.decodeSettings(j.Settings)
	if err != nil {
		return nil, err
	}
	s := &State{
		PID: j.PID, CancelKey: j.Key.raw, ConnectedAt: j.Begun,
		User: j.User.raw, Database: j.Database.raw, DBName: j.DBName.raw, ClientUser: j.ClientUser.raw,
		Triggers: j.Triggers, Secret: j.Secret, ReadOnlyEndpoint: j.ReadOnlyEndpoint, ProxiedAddr: j.ProxiedAddr,
		Tokens: j.Tokens, DDLCount: j.Definitions, Settings: settings[0], ReportedParams: fromByteStringMap(j.Informed), Input: j.pendingInput(),
	}
	for _, p := range j.Params {
		s.Params = append(s.Params, wire.Param{Name: p.Name.raw, Value: p.Value.raw})
	}
	for _, v := range j.Variables {
		s.Variables = append(s.Variables, variable.Assignment{Name: v.Name.raw, Value: v.Value.raw})
	}
	for _, p := range j.Statements {
		st := Statement{
			Name: p.Name.raw, Body: []byte(p.Body.raw), ParseContext: p.Meaning.raw,
			ResultType: fromOptionalByteString(p.Result), ParamDescription: fromOptionalByteString(p.Params), Outdated: p.Outdated,
		}
		if p.Settings != noSettings {
			st.Settings = settings[p.Settings]
		}
		s.Statements = append(s.Statements, st)
	}
	return s, nil
}

func (d *Decoder) decodeSettings(encoded []json.RawMessage) ([]*backend.Settings, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := make([]*backend.Settings, len(encoded))
	for i, raw := range encoded {
		if all[i] = d.settings[string(raw)]; all[i] != nil {
			continue
		}
		var j settingsJSON
		if err := decodeStrictJSON(raw, &j); err != nil {
			return nil, err
		}
		all[i] = &backend.Settings{
			Begun: fromByteStringMap(j.Begun), Others: fromByteStringMap(j.Others), Brought: fromByteStringMap(j.Brought), Values: fromByteStringMap(j.Values),
			ChangedAs: j.ChangedAs.raw,
		}
		all[i].AtParse = d.atParse(all[i])
		d.settings[string(raw)] = all[i]
	}
	return all, nil
}
