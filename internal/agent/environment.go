package agent

import (
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// serverEnvironment holds the variables that the server was seen with. Its archive_command may need them.
type serverEnvironment struct {
	last    []string // of its latest postmaster; nil if none was seen
	led     []string // of the latest one that accepted writes
	guarded bool     // the latest one was a follower because of the guard
}

// forFormerLeader adds the variables that the server has probably lost since it led, by a start from a shell.
func (e serverEnvironment) forFormerLeader() []string {
	if e.last == nil {
		return nil
	}
	return rejoiner.RestoreVariables(e.last, e.led)
}

// serverVariables returns the variables for the server's next start, or nil if they are unknown.
func (s *state) serverVariables() []string {
	if s.env.guarded && s.order.OtherLeader != "" { // it has not served with those that it has now
		return s.env.forFormerLeader()
	}
	return s.env.last
}

// recordServerEnv stores the variables of a running postmaster.
func (a *agent) recordServerEnv(server serverState) {
	if server.pid == 0 || server.singleUser {
		return
	}
	env := pgproc.ReadEnvironment(server.pid)
	if len(env) == 0 {
		return
	}
	_, hasGuard := readGuard(a.Data, a.Node)
	a.update(func(s *state) bool {
		s.env.last, s.env.guarded = env, hasGuard && !server.writable
		if server.writable {
			s.env.led = env
		}
		return false
	})
}
