package sessionstate

import (
	"encoding/json"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
)

// Encode returns the state as JSON, and false if it is too large for a take-over.
func (s *State) Encode() ([]byte, bool) {
	j := &stateJSON{
		Version: version, PID: s.PID, Key: byteString{s.CancelKey}, Begun: s.ConnectedAt.Round(0),
		User: byteString{s.User}, Database: byteString{s.Database}, DBName: byteString{s.DBName}, ClientUser: byteString{s.ClientUser},
		Triggers: s.Triggers, Secret: s.Secret, ReadOnlyEndpoint: s.ReadOnlyEndpoint, ProxiedAddr: s.ProxiedAddr,
		Tokens: s.Tokens, Definitions: s.DDLCount, Informed: toByteStringMap(s.ReportedParams), Input: s.Input,
	}
	for _, p := range s.Params {
		j.Params = append(j.Params, paramJSON{byteString{p.Name}, byteString{p.Value}})
	}
	for _, v := range s.Variables {
		j.Variables = append(j.Variables, paramJSON{byteString{v.Name}, byteString{v.Value}})
	}
	var seen []*backend.Settings
	settingsIndex := func(settings *backend.Settings) int {
		if settings == nil {
			return noSettings
		}
		if i := slices.Index(seen, settings); i >= 0 {
			return i
		}
		seen = append(seen, settings)
		j.Settings = append(j.Settings, encodeSettings(settings))
		return len(seen) - 1
	}
	settingsIndex(s.Settings)
	for _, st := range s.Statements {
		j.Statements = append(j.Statements, statementJSON{
			Name: byteString{st.Name}, Body: byteString{string(st.Body)}, Meaning: byteString{st.ParseContext}, Settings: settingsIndex(st.Settings),
			Result: toOptionalByteString(st.ResultType), Params: toOptionalByteString(st.ParamDescription), Outdated: st.Outdated,
		})
	}
	return j.encode()
}

func encodeSettings(s *backend.Settings) json.RawMessage {
	b, _ := json.Marshal(settingsJSON{ // marshalling this type cannot fail
		Begun: toByteStringMap(s.Begun), Others: toByteStringMap(s.Others), Brought: toByteStringMap(s.Brought), Values: toByteStringMap(s.Values),
		ChangedAs: byteString{s.ChangedAs},
	})
	return b
}
