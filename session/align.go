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

// align brings the held connection in line with the session before the batch runs
// on it, in the same flight where the batch cannot do anything if that fails.
func (s *session) align(b *batch) error {
	c := s.conn
	reset := s.claimConnection()
	if c.Settings == s.settings && !reset {
		return nil
	}
	want := s.wantsOf(c)
	var p setting.Change
	s.cycle.resets = reset
	if reset {
		s.srv.counters.ServerResets.Add(1)
		p, c.Writer = setting.AfterReset(want, s.onLeader), 0
	} else {
		p = setting.Between(c.Set, want)
	}
	s.cycle.formerly = c.Set
	c.Settings, c.Set = s.settings, want
	noteCustoms(c)
	if p.Empty() {
		return nil
	}
	s.srv.counters.SettingsSyncs.Add(1)
	s.prelude = &p
	if b.complete && !b.class.MayEndTransaction() {
		return nil
	}
	return s.askQuietly(func() error {
		s.startUp()
		s.sendPrelude(false)
		return s.awaitAnswers()
	})
}

// wantsOf returns what has to be set on a connection so that the client finds its
// own settings: what it has set or brought, and what the connection has begun with
// otherwise than the session.
func (s *session) wantsOf(c *backend.Conn) map[string]string {
	want, cloned := s.settings.Values, false
	add := func(name, value, told string) {
		if told == value || !setting.Settable(name) {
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
		want[name] = told
	}
	for name, value := range c.Params {
		name = strings.ToLower(name)
		if told, ok := s.settings.Begun[name]; ok {
			add(name, value, told)
		}
	}
	for name, value := range c.Others {
		if told, ok := s.settings.Others[name]; ok && !s.srv.lacking(c.Node, name) {
			add(name, value, told)
		}
	}
	return want
}

// lacks notes that a server does not take a value that others have by default: its host may
// not have the locale, say. There it stays at its own, as long as this process lives.
func (s *Server) lacks(c *backend.Conn, refusal *wire.Error) {
	_, rest, _ := strings.Cut(refusal.Message, `"`)
	name, _, _ := strings.Cut(rest, `"`)
	if _, asked := c.Others[name]; !asked || refusal.Code != sqlstate.InvalidParameterValue {
		return
	}
	if _, known := s.lacked.LoadOrStore(lack{c.Node, name}, true); !known {
		s.log.Warn("a server does not take a setting that the leader has: reads there find its own",
			"node", s.board.View().Nodes[c.Node].Address, "setting", name, "error", refusal.Message)
	}
}

// lack is a node and the setting of which it does not take the others' value.
type lack struct {
	node int
	name string
}

func (s *Server) lacking(node int, name string) bool {
	_, lacking := s.lacked.Load(lack{node, name})
	return lacking
}
