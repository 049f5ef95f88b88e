package rejoin

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// A service manager can give the server variables that an operator's shell lacks. An archive_command
// may succeed without them, and write to another place.

// inheritEnvironment sets an unknown Env to the running server's variables. Those of this process take precedence.
func (h *localServer) inheritEnvironment() {
	if theirs := pgproc.ReadEnvironment(h.postmasterPID()); h.Env == nil && len(theirs) > 0 {
		h.Env = slices.DeleteFunc(theirs, func(variable string) bool {
			name, _, _ := strings.Cut(variable, "=")
			return isSet(name)
		})
	}
}

func isSet(name string) bool {
	_, ok := os.LookupEnv(name)
	return ok
}

var variableUse = regexp.MustCompile(`\$(?:([A-Z_][A-Z0-9_]*)|\{([A-Z_][A-Z0-9_]*)\})`)

// findUnsetVariable returns a variable that the command seems to need and this process lacks, or "".
func findUnsetVariable(command string) string {
	for _, m := range variableUse.FindAllStringSubmatch(command, -1) {
		if name := m[1] + m[2]; !isSet(name) && name != "PGDATA" && !strings.Contains(command, name+"=") { // pg_ctl sets PGDATA
			return name
		}
	}
	return ""
}

// warnOfUnsetVariables only warns, because the command may read the variable from a file.
func (h *localServer) warnOfUnsetVariables(ctx context.Context) {
	if h.Env != nil {
		return
	}
	for _, setting := range []string{"archive_command", "restore_command"} {
		command, _ := h.readCommand(ctx, setting) // the start reports that
		if name := findUnsetVariable(command); name != "" {
			h.Log.Warn("the server starts without a variable that "+setting+" uses: if it needs that, restart it from its service", "variable", name)
		}
	}
}
