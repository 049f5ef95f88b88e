package session

import (
	"maps"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A session's settings are a value that is never changed, only replaced, and a connection
// remembers the one that it was last in line with: a comparison of pointers tells that nothing
// has to be done. Otherwise what brings it in line goes in front of the next statement in the
// same flight, in a transaction of its own that is begun by the extended protocol. If anything
// in it fails, what follows is skipped or meets a failed transaction, so that no statement ever
// runs with another session's role. Where a statement could end that transaction, or is not
// known, the answer is waited for.
//
// A connection that cannot be brought in line is destroyed. On a follower the read goes
// elsewhere; on the leader another connection is tried before the client is told.

// syncSettings brings the held connection in line with the session before the batch runs
// on it, in the same flight where the batch cannot do anything if that fails.
func (s *session) syncSettings(b *batch) error {
	c := s.serverConn
	reset := s.claimConn()
	if c.Settings == s.settings && !reset {
		return nil
	}
	want := s.wantedSettings(c)
	var p setting.Change
	s.cycle.resetsConn = reset
	if reset {
		s.srv.counters.ServerResets.Add(1)
		p, c.Writer = setting.DiffAfterReset(want, s.onLeader), 0
	} else {
		p = setting.Diff(c.Set, want)
	}
	s.cycle.previousSettings = c.Set
	c.Settings, c.Set = s.settings, want
	recordCustomSettings(c)
	if p.Empty() {
		return nil
	}
	s.srv.counters.SettingsSyncs.Add(1)
	s.pendingSettings = &p
	if b.complete && !b.class.MayEndTransaction() {
		return nil
	}
	return s.queryQuietly(func() error {
		s.ensureServerOut()
		s.queuePendingSettings(false)
		return s.awaitInternalResponses()
	})
}

// wantedSettings returns what has to be set on a connection so that the client finds its
// own settings: what it has set or brought, and what the connection has begun with
// otherwise than the session.
func (s *session) wantedSettings(c *backend.Conn) map[string]string {
	want, cloned := s.settings.Values, false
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
		if sessionValue, ok := s.settings.Begun[name]; ok {
			add(name, value, sessionValue)
		}
	}
	for name, value := range c.Others {
		if sessionValue, ok := s.settings.Others[name]; ok && !s.srv.nodeRejectsSetting(c.Node, name) {
			add(name, value, sessionValue)
		}
	}
	return want
}

// recordRejectedSetting notes that a server does not take a value that others have by default: its host may
// not have the locale, say. There it stays at its own, as long as this process lives.
func (s *Server) recordRejectedSetting(c *backend.Conn, serverErr *wire.Error) {
	_, rest, _ := strings.Cut(serverErr.Message, `"`)
	name, _, _ := strings.Cut(rest, `"`)
	if _, isDefault := c.Others[name]; !isDefault || serverErr.Code != sqlstate.InvalidParameterValue {
		return
	}
	if _, known := s.rejectedSettings.LoadOrStore(nodeSetting{c.Node, name}, true); !known {
		s.log.Warn("a server does not take a setting that the leader has: reads there find its own",
			"node", s.board.View().Nodes[c.Node].Address, "setting", name, "error", serverErr.Message)
	}
}

// nodeSetting is a node and the setting of which it does not take the others' value.
type nodeSetting struct {
	node int
	name string
}

func (s *Server) nodeRejectsSetting(node int, name string) bool {
	_, rejected := s.rejectedSettings.Load(nodeSetting{node, name})
	return rejected
}
