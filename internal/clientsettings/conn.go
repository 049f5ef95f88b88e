package clientsettings

import (
	"log/slog"
	"maps"
	"strings"
	"sync"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// connDefaultDiffers reports whether RESET on the held connection would give the setting a value other
// than the session's default.
func (s *State) connDefaultDiffers(c *backend.Conn, name string) bool {
	base, known := s.Current.Base(name)
	if !known {
		return false
	}
	value, known := c.Default(name)
	return !known || value != base
}

// settingsInSync reports whether the held connection has all the settings that the session needs.
func (s *State) settingsInSync(c *backend.Conn, rejected *Rejections) bool {
	for name, value := range s.WantedOn(c, rejected) {
		if now, ok := c.Set[name]; (!ok || now != value) && setting.IsSettable(name) {
			return false
		}
	}
	return true
}

// WantedOn returns the settings that c needs for this session: those that the client has set
// or sent at startup, and those whose default on c differs from the session's.
func (s *State) WantedOn(c *backend.Conn, rejected *Rejections) map[string]string {
	want, cloned := s.Current.Values, false
	add := func(name, value, sessionValue string) {
		if sessionValue == value || !setting.IsSettable(name) {
			return
		}
		if _, ok := want[name]; ok {
			return
		}
		if !cloned {
			want, cloned = maps.Clone(want), true
			if want == nil {
				want = make(map[string]string)
			}
		}
		want[name] = sessionValue
	}
	for name, value := range c.Params {
		name = strings.ToLower(name)
		if sessionValue, ok := s.Current.Begun[name]; ok {
			add(name, value, sessionValue)
		}
	}
	for name, value := range c.Others {
		if sessionValue, ok := s.Current.Others[name]; ok && !rejected.has(c.Node, name) {
			add(name, value, sessionValue)
		}
	}
	return want
}

// PrepareRetry is called when a server rejects the session's settings. If it denies a privilege, the cause may
// be another session's setting or role, so later attempts reset their connection. Or the session has made a setting with
// the privileges of a role, so the attempts alternate between that role and the login. Any error ends the use of the role,
// which may have been dropped.
func (s *State) PrepareRetry(denied bool) {
	if s.Current.NeedsRole || s.Current.ChangedAs != "" && denied {
		switched := *s.Current
		switched.NeedsRole = !switched.NeedsRole
		s.Current = &switched
	}
}

// Rejections records that a node rejects a session's default value for a setting, for example because the node's host lacks
// the locale. That node then uses its own default until the proxy restarts. It is safe for concurrent use.
type Rejections struct {
	all sync.Map // of nodeSetting
}

type nodeSetting struct {
	node int
	name string
}

// Record records and logs the rejection, if that is what the error from c says. The address is that of c's node.
func (r *Rejections) Record(c *backend.Conn, serverErr *wire.Error, address string, log *slog.Logger) {
	_, rest, _ := strings.Cut(serverErr.Message, `"`)
	name, _, _ := strings.Cut(rest, `"`)
	if _, isDefault := c.Others[name]; !isDefault || serverErr.Code != sqlstate.InvalidParameterValue {
		return
	}
	if _, known := r.all.LoadOrStore(nodeSetting{c.Node, name}, true); !known {
		log.Warn("server rejected the leader's value of a setting; reads there use the server's own default",
			"node", address, "setting", name, "error", serverErr.Message)
	}
}

func (r *Rejections) has(node int, name string) bool {
	_, rejected := r.all.Load(nodeSetting{node, name})
	return rejected
}

// Forget drops the rejections of a node that has been removed.
func (r *Rejections) Forget(node int) {
	for key := range r.all.Range {
		if key.(nodeSetting).node == node {
			r.all.Delete(key)
		}
	}
}

// Clear drops all rejections.
func (r *Rejections) Clear() { r.all.Clear() }
