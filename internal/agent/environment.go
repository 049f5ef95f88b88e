package agent

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// A former leader that someone starts from a shell can lack a variable that its archive_command needs. An agent
// that was started from a shell can have one too many. So a variable is added only if the server had it as the leader.

// variablesFile has the names of the variables that the server last led with. Their values may be secret.
const variablesFile = rejoiner.OwnFilePrefix + "variables"

// serverEnvironment holds the variables of the server's latest postmaster.
type serverEnvironment struct {
	variables []string // nil if none was seen
	guarded   bool     // it was a follower because of the guard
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
	a.update(func(s *state) bool { s.env = serverEnvironment{env, hasGuard && !server.writable}; return false })
	if !server.writable || !a.wasVerifiedBefore() {
		return
	}
	if names := listVariableNames(env); !slices.Equal(names, a.readLeaderVariableNames()) {
		if err := writeFile(filepath.Join(a.Data, variablesFile), []byte(strings.Join(names, "\n"))); err != nil {
			a.Log.Warn("could not record the names of the server's variables", "error", err)
		}
	}
}

func (a *agent) readLeaderVariableNames() []string {
	return strings.Split(string(rejoiner.ReadOwnFile(a.Data, variablesFile)), "\n")
}

// serverVariables returns the variables for the server's next start, or nil if they are unknown.
func (a *agent) serverVariables(s *state) []string {
	if s.env.guarded && s.order.OtherLeader != "" { // it has not served with those that it has now
		return a.formerLeaderVariables(s)
	}
	return s.env.variables
}

// formerLeaderVariables returns the server's variables, with those that it has lost since it led.
func (a *agent) formerLeaderVariables(s *state) []string {
	return addLostVariables(s.env.variables, os.Environ(), a.readLeaderVariableNames())
}

// addLostVariables returns env with those of own that it lacks and that are named in ledWith. A nil env stays nil.
func addLostVariables(env, own, ledWith []string) []string {
	if env == nil {
		return nil
	}
	return rejoiner.AddMissingVariables(env, own, func(name string) bool {
		mayBeForOtherRole := name == "PGPASSWORD" || name == "PGPASSFILE"
		return slices.Contains(ledWith, name) && !mayBeForOtherRole
	})
}

func listVariableNames(env []string) (names []string) {
	for _, variable := range env {
		name, _, _ := strings.Cut(variable, "=")
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}
