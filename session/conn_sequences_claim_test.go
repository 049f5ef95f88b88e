package session

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/route"
)

// After nextval on a second connection, currval on the first would return an earlier value.
func TestSessionsEarlierSequenceValuesAreDiscarded(t *testing.T) {
	first, second := new(backend.Conn), new(backend.Conn)
	s := &session{id: 1}
	for i, step := range []struct {
		conn     *backend.Conn
		discards bool
	}{{first, false}, {first, false}, {second, false}, {second, false}, {first, true}, {first, false}, {second, true}} {
		s.serverConn = step.conn
		if got := s.takeOverSequenceState(&route.Class{Nextval: true}) != nil; got != step.discards {
			t.Errorf("step %d: discards: %v", i, got)
		}
	}
}
