package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// operatorCommands lists the syntax and the SHOW HELP text of the console commands that can affect
// other proxies of the cluster. KILL_CLIENT is listed in gateCommands instead.
var operatorCommands = []gateCommand{
	{"CANCEL_CLIENT ID", "cancel the running statement of one client, by the id column of SHOW CLIENTS"},
	{"BLOCK FINGERPRINT", "refuse a statement on all proxies, by the fingerprint column of SHOW QUERIES"},
	{"UNBLOCK FINGERPRINT", "allow a blocked statement again"},
	{"DRAIN 'HOST:PORT'", "send no new reads to a follower, on all proxies"},
	{"UNDRAIN 'HOST:PORT'", "send reads to a drained follower again"},
	{"PAUSE WRITES", "wait for transactions on the leader to finish and hold new writes on all proxies, while reads continue"},
	{"RESUME WRITES", "continue after PAUSE WRITES"},
}

// controlCommands maps the first word of a console command to the kind of restriction that the
// command sets or lifts.
var controlCommands = map[string]struct {
	kind string
	on   bool
}{
	"BLOCK": {ControlBlock, true}, "UNBLOCK": {ControlBlock, false},
	"DRAIN": {ControlDrain, true}, "UNDRAIN": {ControlDrain, false},
	"PAUSE": {ControlPauseWrites, true}, "RESUME": {ControlPauseWrites, false},
}

// tryRunClusterCommand runs a console command that can affect other proxies, such as BLOCK, DRAIN or
// PAUSE WRITES. It returns handled == false for any other command.
func (s *Source) tryRunClusterCommand(ctx context.Context, words []string) (t Table, handled bool, err error) {
	command := strings.ToUpper(words[0])
	i := slices.IndexFunc(operatorCommands, func(c gateCommand) bool { return strings.HasPrefix(c.syntax, command+" ") })
	control := controlCommands[command]
	switch {
	case i < 0, control.kind == ControlPauseWrites && (len(words) != 2 || !s.isWritesKeyword(ctx, words[1])):
		return t, false, nil
	case len(words) != 2:
		return t, true, &Refusal{sqlstate.SyntaxError, fmt.Sprintf("syntax error: expected %s, got %q", operatorCommands[i].syntax, strings.Join(words, " ")), helpHint}
	case s.Operator == nil:
		return t, true, &Refusal{sqlstate.InsufficientPrivilege, "permission denied for " + command, adminUserHint}
	}
	argument := strings.Trim(words[1], `'"`)
	if command == "CANCEL_CLIENT" {
		_, err = s.Operator.SignalClient(ctx, argument, false)
		return Table{Tag: command}, true, toConsoleError(err)
	}
	if control.kind == ControlPauseWrites {
		argument = ""
	}
	outcomes, err := s.Operator.SetControl(ctx, control.kind, argument, control.on)
	t = Table{Columns: []string{"proxy", "result", "detail"}, Tag: command}
	for _, o := range outcomes {
		t.Rows = append(t.Rows, []string{o.Proxy, o.Result, o.Detail})
	}
	if incomplete := CheckOutcomes(outcomes); incomplete != nil {
		t.Notices = []string{incomplete.Error()}
	}
	return t, true, toConsoleError(err)
}

// isWritesKeyword reports whether the argument of PAUSE or RESUME is the keyword WRITES rather than
// a database name. In upper case it always is the keyword. Any other spelling is the keyword only
// if no database has that name.
func (s *Source) isWritesKeyword(ctx context.Context, word string) bool {
	if word == "WRITES" || !strings.EqualFold(word, "writes") {
		return word == "WRITES"
	}
	if s.HasDatabase == nil {
		return true
	}
	// ignore the error, because RESUME WRITES must work even if no server responds
	exists, _ := s.HasDatabase(ctx, word)
	return !exists
}

// toConsoleError converts the error of a console command to a *Refusal. It returns nil for nil.
func toConsoleError(err error) error {
	var refused *Refusal
	switch {
	case err == nil, errors.As(err, &refused):
		return err
	case errors.Is(err, context.Canceled):
		return &Refusal{sqlstate.QueryCanceled, "canceling statement due to user request", "The proxy continues to serve clients."}
	default:
		return &Refusal{sqlstate.ObjectNotInPrerequisiteState, err.Error(), ""}
	}
}

// checkDatabaseExists returns an error if a console command such as PAUSE or KILL names a database that
// does not exist.
func (s *Source) checkDatabaseExists(ctx context.Context, command, name string) error {
	if name == "" || s.HasDatabase == nil || !slices.Contains([]string{"PAUSE", "DISABLE", "ENABLE", "RECONNECT", "WAIT_CLOSE", "KILL"}, command) {
		return nil
	}
	exists, err := s.HasDatabase(ctx, name)
	if err == nil && !exists {
		return &Refusal{sqlstate.InvalidCatalogName, fmt.Sprintf("database %q does not exist", name), "Names are case-sensitive on the console."}
	}
	return err
}

func buildShowControlsRows(s *Source) (rows [][]string) {
	if s.Controls == nil {
		return nil
	}
	for _, c := range s.Controls() {
		rows = append(rows, []string{c.Kind, c.Target, formatTime(c.Since), c.By, c.Undo()})
	}
	return rows
}
