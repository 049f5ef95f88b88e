package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// A service manager can give the server other variables than an operator's shell or the agent has. With one
// more or less, an archive_command may still succeed, and write to another place.

// inheritEnvironment sets a nil Env to the running server's variables.
func (h *localServer) inheritEnvironment() {
	pid := h.postmasterPID()
	if h.Env != nil || pid == 0 {
		return
	}
	if h.Env = pgproc.ReadEnvironment(pid); len(h.Env) == 0 {
		h.Log.Warn("cannot read the server's environment variables, so it and its archive_command get those of lsnproxy")
	}
}

// serverEnvironment returns the variables that the server and its commands run with.
func (h *localServer) serverEnvironment() []string {
	if len(h.Env) == 0 {
		return os.Environ()
	}
	return h.Env
}

// runAsServer runs a program with the server's variables and extra.
func (h *localServer) runAsServer(ctx context.Context, extra []string, program string, args ...string) error {
	_, err := h.runCommand(ctx, h.buildServerCommand(program, args...), extra, program)
	return err
}

// buildServerCommand gives the command this process's variables only if the server's are unknown.
func (h *localServer) buildServerCommand(program string, args ...string) *exec.Cmd {
	cmd := h.buildCommand(program, args...)
	if len(h.Env) > 0 {
		cmd.Env = slices.Clone(h.Env)
	}
	return cmd
}

var anyUse = regexp.MustCompile(`\$\{?([A-Za-z_]\w*)`)

// listVariables returns the variables that a command names, and for which this process and the server need the
// same value. Quotes and defaults do not matter.
func listVariables(command string) (names []string) {
	for _, m := range anyUse.FindAllStringSubmatch(command, -1) {
		if !slices.Contains(alwaysSet, m[1]) {
			names = append(names, m[1])
		}
	}
	return names
}

func hasVariable(env []string, name string) bool {
	return slices.ContainsFunc(env, func(v string) bool { return strings.HasPrefix(v, name+"=") })
}

// lookUpVariable returns "" for a variable that env lacks.
func lookUpVariable(env []string, name string) string {
	for _, variable := range env {
		if value, found := strings.CutPrefix(variable, name+"="); found {
			return value
		}
	}
	return ""
}

// AddMissingVariables returns a copy of env with each wanted variable of own that env lacks.
func AddMissingVariables(env, own []string, isWanted func(name string) bool) []string {
	env = slices.Clone(env)
	for _, variable := range own {
		if name, _, _ := strings.Cut(variable, "="); isWanted(name) && !hasVariable(env, name) {
			env = append(env, variable)
		}
	}
	return env
}

// listOOMVariables returns this process's variables for the OOM killer that the server lacks. The postmaster inherits
// this process's protection, and needs them to end it for its children.
func listOOMVariables(own, server []string) []string {
	return AddMissingVariables(nil, own, func(name string) bool {
		return strings.HasPrefix(name, "PG_OOM_ADJUST_") && !hasVariable(server, name)
	})
}

// checkVariables fails if the command in a setting uses a variable that env lacks.
func checkVariables(setting, command string, env []string) error {
	if name := findUnsetVariable(command, env); name != "" {
		return fmt.Errorf("%s uses the variable %s: set it for the server and for lsnproxy, or write ${%[2]s:-} if it is optional", setting, name)
	}
	return nil
}

// checkSharesVariables fails if this process and the server differ in a variable that archive_command names.
// After a reboot, only this process's variables are known.
func checkSharesVariables(command string, serverEnv []string) error {
	for _, name := range listVariables(command) {
		if differsFromServer(name, serverEnv) {
			return fmt.Errorf("archive_command uses the variable %s, which must be the same for the server and for lsnproxy", name)
		}
	}
	return nil
}

func differsFromServer(name string, serverEnv []string) bool {
	own := os.Getenv(name)
	return len(serverEnv) > 0 && (own != "" || hasVariable(serverEnv, name)) && !slices.Contains(serverEnv, name+"="+own)
}

// CheckKeepsNameAndPort fails if a start with this process's variables, as after a reboot, would give the
// running server another name as a standby, or another port.
func (r *Rejoin) CheckKeepsNameAndPort(ctx context.Context) error {
	if differsFromServer("PGAPPNAME", r.Env) {
		return errors.New("PGAPPNAME must be the same for the server and for lsnproxy, or a reboot renames the standby")
	}
	if !differsFromServer("PGPORT", r.Env) {
		return nil
	}
	h, err := r.locateServer(ctx)
	if err != nil {
		return err
	}
	const portLine = 3
	lock, _ := os.ReadFile(h.path("postmaster.pid")) // missing if the server is stopped
	lines := strings.Split(string(lock), "\n")
	if len(lines) <= portLine {
		return nil
	}
	port, err := h.readSetting(ctx, "port")
	if err == nil && port != lines[portLine] {
		return fmt.Errorf("PGPORT is not the same for the server and for lsnproxy, so a reboot moves it to port %s: set port in its configuration", port)
	}
	return err
}

// warnOfUnsetVariables is for a start of the server. It refuses nothing, because commits may wait for the server.
func (h *localServer) warnOfUnsetVariables(ctx context.Context) {
	for _, setting := range []string{"archive_command", "restore_command"} {
		command, _ := h.readCommand(ctx, setting) // the start reports that error
		if err := checkVariables(setting, command, h.serverEnvironment()); err != nil {
			h.Log.Warn("the server starts without a variable; if it needs that, restart it from its service", "why", err)
		}
	}
}
