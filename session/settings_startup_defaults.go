package session

import (
	"maps"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/wire"
)

// addStartupSettingsToRequest changes the pool request r to ask for a connection that was opened with
// the client's startup settings.
func (s *session) addStartupSettingsToRequest(r *pool.Request) {
	params := slices.Clone(r.Login.Params)
	for _, name := range slices.Sorted(maps.Keys(s.settings.Current.Brought)) {
		params = append(params, wire.Param{Name: name, Value: s.settings.Current.Brought[name]})
	}
	r.Login.Params, r.Fingerprint = params, greeting.Fingerprint(r.Login.User, params)
}
