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

// A service manager can give the server variables that an operator's shell or the agent lacks. An
// archive_command may succeed without them, and write to another place.

// inheritEnvironment sets a nil Env to the running server's variables.
func (h *localServer) inheritEnvironment() {
	if h.Env == nil {
		h.Env = pgproc.ReadEnvironment(h.postmasterPID())
	}
}

// dropInheritedPassword is for a server whose primary_conninfo was tested with this process's variables. Another
// PGPASSWORD would take precedence over its password file.
func (h *localServer) dropInheritedPassword() {
	h.Env = slices.DeleteFunc(slices.Clone(h.Env), func(variable string) bool { return strings.HasPrefix(variable, "PGPASSWORD=") })
}

// clientVariables are meant for this process's connections. A server would take them as its settings, or apply them to its
// primary_conninfo. Those for passwords and TLS are missing, because that connection was tested with them.
var clientVariables = []string{
	"PGPORT", "PGDATESTYLE", "PGCLIENTENCODING", "PGAPPNAME", "PGHOSTADDR", "PGOPTIONS", "PGSERVICE", "PGTARGETSESSIONATTRS",
}

// hideOwnVariables returns the server's variables, and an entry that hides this process's value for each of the
// names that the server is known to lack. See runProgramWithEnv.
func hideOwnVariables(serverEnv []string, names ...string) []string {
	env := slices.Clone(serverEnv)
	for _, name := range names {
		if len(serverEnv) > 0 && !hasVariable(serverEnv, name) {
			env = append(env, name)
		}
	}
	return env
}

// listVariables returns the variables that a command names, and for which this process and the server need the
// same value. Quotes and defaults do not matter.
func listVariables(command string) (names []string) {
	for _, m := range anyUse.FindAllStringSubmatch(command, -1) {
		if m[1] != "PATH" && !slices.Contains(alwaysSet, m[1]) {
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
var alwaysSet = []string{"PGDATA", "PWD", "PPID", "IFS", "RANDOM", "HOSTNAME", "UID", "EUID", "BASHPID"}

// findUnsetVariable returns a variable that the shell command uses without a default, and that neither the
// command, env nor this process sets. The result is "" if there is none, or the command may read it from a file.
func findUnsetVariable(command string, env []string) string {
	if readsFile.MatchString(command) {
		return ""
	}
	isSet := func(name string) bool {
		return hasVariable(env, name) || hasVariable(os.Environ(), name) && !slices.Contains(env, name)
	}
	for _, m := range requiredUse.FindAllStringSubmatch(findExpandedText(command), -1) {
		name := m[1] + m[2]
		if name != "" && !slices.Contains(alwaysSet, name) && !isSet(name) && !isAssignedIn(command, name) {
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

// findExpandedText returns the parts of a command in which a shell expands this process's variables. Quotes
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

// checkVariables fails if the command in a setting uses a variable that neither env nor this process has.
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

// prepareEnvironment sets Env for a start of the server. It only warns of an unset variable, because commits may wait for the server.
func (h *localServer) prepareEnvironment(ctx context.Context) {
	archive, _ := h.readCommand(ctx, "archive_command") // the start reports these errors
	restore, _ := h.readCommand(ctx, "restore_command")
	h.Env = hideOwnVariables(h.Env, append(listVariables(archive), clientVariables...)...)
	for _, err := range []error{checkVariables("archive_command", archive, h.Env), checkVariables("restore_command", restore, h.Env)} {
		if err != nil {
			h.Log.Warn("the server starts without a variable; if it needs that, restart it from its service", "why", err)
		}
	}
}
