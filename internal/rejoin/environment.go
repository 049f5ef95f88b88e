package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// A service manager can give the server other variables than an operator's shell or the agent has. With one
// more or less, an archive_command may still succeed, and write to another place.

// inheritEnvironment sets a nil Env to the running server's variables.
func (h *localServer) inheritEnvironment() {
	if h.Env == nil {
		h.Env = pgproc.ReadEnvironment(h.postmasterPID())
	}
}

// serverEnvironment returns the variables that the server and its commands run with.
func (h *localServer) serverEnvironment() []string {
	if len(h.Env) == 0 {
		return os.Environ()
	}
	return h.Env
}

// runAsServer runs a program with the server's variables and extra. It gets this process's only if the server's are unknown.
func (h *localServer) runAsServer(ctx context.Context, extra []string, program string, args ...string) error {
	cmd := h.buildCommand(program, args...)
	if len(h.Env) > 0 {
		cmd.Env = slices.Clone(h.Env)
	}
	_, err := h.runCommand(ctx, cmd, extra, program)
	return err
}

var loginVariable = regexp.MustCompile(`^(?:PG(?:PASS|SSL|GSS|KRB|CHANNELBINDING)|KRB5)`)

// addLoginVariables returns the server's variables, with those of this process for passwords and TLS that it lacks. Its new
// primary_conninfo was tested with them. The server's PGPASSWORD is dropped, because it would override a password file.
func addLoginVariables(serverEnv, own []string) []string {
	if len(serverEnv) == 0 {
		return serverEnv
	}
	env := slices.DeleteFunc(slices.Clone(serverEnv), func(variable string) bool { return strings.HasPrefix(variable, "PGPASSWORD=") })
	for _, variable := range own {
		if name, _, _ := strings.Cut(variable, "="); loginVariable.MatchString(name) && !hasVariable(env, name) {
			env = append(env, variable)
		}
	}
	return env
}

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

var (
	// quotedText also matches an escaped character, which begins no quotation.
	quotedText  = regexp.MustCompile(`\\.|'[^']*'|"(?:\\.|[^"\\])*"`)
	nestedShell = regexp.MustCompile(`\b(?:a|ba|da|k|z)?sh\s[^'";&|]*-\w*c\s`)
	// requiredUse matches an escaped character, or a variable that has no default.
	requiredUse = regexp.MustCompile(`\\.|\$([A-Za-z_]\w*)|\$\{#?([A-Za-z_]\w*)(?:[}%#/^,]|:[^-=+?])`)
	anyUse      = regexp.MustCompile(`\$\{?([A-Za-z_]\w*)`)
	readsFile   = regexp.MustCompile(`(?:^|[;&|({'"])\s*(?:(?:\.|source|eval)\s|export\s+["$\x60])`)
)

// alwaysSet holds the variables that the shell or pg_ctl sets.
var alwaysSet = []string{"PGDATA", "PATH", "PWD", "PPID", "IFS", "RANDOM", "HOSTNAME", "UID", "EUID", "BASHPID"}

// findUnsetVariable returns a variable that the shell command uses without a default, and that neither the
// command nor env sets. The result is "" if there is none, or the command may read it from a file.
func findUnsetVariable(command string, env []string) string {
	if readsFile.MatchString(command) {
		return ""
	}
	for _, m := range requiredUse.FindAllStringSubmatch(findExpandedText(command), -1) {
		name := m[1] + m[2]
		if name != "" && !slices.Contains(alwaysSet, name) && !hasVariable(env, name) && !isAssignedIn(command, name) {
			return name
		}
	}
	return ""
}

// isAssignedIn reports whether the command gives the variable a value other than its own.
func isAssignedIn(command, name string) bool {
	compile := func(pattern string) *regexp.Regexp {
		return regexp.MustCompile(strings.ReplaceAll(pattern, "NAME", name))
	}
	command = compile(`\bNAME=[^\s;&|]*?\$(?:NAME\b|\{NAME[}%#/])`).ReplaceAllString(command, " ")
	return compile(`(?:^|[^-\w])NAME:?=|\b(?:for|read)\s[^;&|]*?\bNAME\s*(?:in\b|[;&|<\s])`).MatchString(command)
}

// findExpandedText returns the parts of a command in which a shell expands the server's variables. Quotes
// protect nothing from a nested shell, but envdir gives that shell other variables.
func findExpandedText(command string) string {
	var nested string
	if at := nestedShell.FindStringIndex(command); at != nil && !strings.Contains(command[:at[0]], "envdir") {
		command, nested = command[:at[1]], strings.ReplaceAll(command[at[1]:], `\`, " ")
	}
	return quotedText.ReplaceAllStringFunc(command, func(text string) string {
		if text[0] == '\'' {
			return " "
		}
		return text
	}) + nested
}

// checkVariables fails if the command in a setting uses a variable that env lacks.
func checkVariables(setting, command string, env []string) error {
	if name := findUnsetVariable(command, env); name != "" {
		return fmt.Errorf("%s uses the variable %s: set it for the server and for lsnproxy, or write ${%[2]s:-} if it is optional", setting, name)
	}
	return nil
}

// checkSharesVariables fails if this process and the server differ in a variable that archive_command names, or if it
// would give the server another name. After a reboot, only its own variables are known.
func checkSharesVariables(command string, serverEnv []string) error {
	differs := func(name string) bool {
		own := os.Getenv(name)
		return len(serverEnv) > 0 && (own != "" || hasVariable(serverEnv, name)) && !slices.Contains(serverEnv, name+"="+own)
	}
	for _, name := range listVariables(command) {
		if differs(name) {
			return fmt.Errorf("archive_command uses the variable %s, which must be the same for the server and for lsnproxy", name)
		}
	}
	if os.Getenv("PGAPPNAME") != "" && differs("PGAPPNAME") {
		return errors.New("PGAPPNAME is not the server's, and would rename it as a standby: remove that variable for lsnproxy")
	}
	return nil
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
