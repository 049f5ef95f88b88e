package admin

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// Gate runs the control commands that the console shares with PgBouncer, such as PAUSE, KILL and
// RELOAD. An empty database name means all databases.
type Gate interface {
	// Pause makes new transactions wait, and returns when all server connections have been released
	// and closed.
	Pause(ctx context.Context, database string) error
	// Resume ends the pause that Pause or Kill began, and reports whether there was one.
	Resume(database string) bool
	Paused(database string) bool
	// Suspend makes every client's next request wait, even inside a transaction, and returns when
	// all earlier requests have completed. Resume ends the suspension.
	Suspend(ctx context.Context) error
	Suspended() bool
	// Disable makes the database refuse new clients if the argument on is true, and accept them
	// again otherwise. It reports whether the state changed.
	Disable(database string, on bool) bool
	Disabled(database string) bool
	// Reconnect closes each server connection when it is released, so that a new connection
	// replaces it.
	Reconnect(database string)
	// Reconnected waits until the connections that Reconnect replaces are closed.
	Reconnected(ctx context.Context, database string) error
	// Kill disconnects all clients of the database and pauses it.
	Kill(database string)
	// KillClient disconnects the client with the given ID, and reports whether it exists.
	KillClient(id uint64) bool
	// Shutdown starts the same shutdown as SIGTERM, either immediately or once the given condition
	// is met. It does not block.
	Shutdown(Awaited) error
	// Stopping reports whether a shutdown has been requested. The shutdown may still be waiting for
	// clients or transactions to finish.
	Stopping() bool
	// Reload reloads the configuration and returns the changes. After an error the configuration is
	// unchanged.
	Reload() ([]Change, error)
	// Set changes one configuration key until the next Reload.
	Set(key, value string) error
}

// Awaited is the condition that a shutdown waits for. New clients are refused during the wait.
type Awaited string

// The conditions that a shutdown can wait for.
const (
	AwaitNothing Awaited = ""
	AwaitClients Awaited = "WAIT_FOR_CLIENTS" // all clients have disconnected
	AwaitServers Awaited = "WAIT_FOR_SERVERS" // all transactions have ended; no new ones start
)

// Change names a configuration key whose value changed in a reload. For a nested key, it may name
// the enclosing list or section.
type Change struct {
	Key  string `json:"key"`
	When string `json:"when"` // AtOnce, NewConnections or Restart
}

// The times at which a configuration change can take effect.
const (
	AtOnce         = "at once"
	NewConnections = "new connections"
	Restart        = "restart"
)

type gateCommand struct{ syntax, description string }

// gateCommands lists the control commands that the console shares with PgBouncer, with their syntax
// and their SHOW HELP text.
var gateCommands = []gateCommand{
	{"PAUSE [DATABASE]", "wait for transactions to finish, close all server connections and hold new statements, for example to restart PostgreSQL"},
	{"SUSPEND", "hold the next request of every client, even inside a transaction"},
	{"RESUME [DATABASE]", "continue after PAUSE, SUSPEND or KILL"},
	{"DISABLE DATABASE", "refuse new client connections"},
	{"ENABLE DATABASE", "accept new client connections again"},
	{"RECONNECT [DATABASE]", "replace each server connection when it is released"},
	{"WAIT_CLOSE [DATABASE]", "wait until the connections that RECONNECT replaces are closed"},
	{"KILL [DATABASE]", "close all client and server connections immediately; new clients wait for RESUME"},
	{"KILL_CLIENT ID", "disconnect one client, by the id column of SHOW CLIENTS"},
	{"RELOAD", "reload the configuration"},
	{"SET KEY = VALUE", "change one configuration key until the next RELOAD"},
	{
		"SHUTDOWN [WAIT_FOR_CLIENTS|WAIT_FOR_SERVERS]",
		"stop the proxy, giving transactions shutdown_grace to finish; with an option, refuse new clients and stop when all clients have disconnected or all transactions have finished",
	},
}

// tryRunControlCommand validates and runs a PgBouncer-style control command such as PAUSE, KILL or
// RELOAD. It returns handled == false for any other command.
func (s *Source) tryRunControlCommand(ctx context.Context, words []string) (t Table, handled bool, err error) {
	command, argument := strings.ToUpper(words[0]), unquoteIdentifier(strings.Join(words[1:], " "))
	i := slices.IndexFunc(gateCommands, func(c gateCommand) bool { return strings.HasPrefix(c.syntax+" ", command+" ") })
	if i < 0 {
		return t, false, nil
	}
	_, argumentSyntax, _ := strings.Cut(gateCommands[i].syntax, " ")
	switch {
	case argument == "" && argumentSyntax != "" && argumentSyntax[0] != '[', argument != "" && argumentSyntax == "", len(words) > 2 && words[1][0] != '"' && command != "SET":
		return t, true, &Refusal{sqlstate.SyntaxError, fmt.Sprintf("syntax error: expected %s, got %q", gateCommands[i].syntax, strings.Join(words, " ")), helpHint}
	case s.Gate == nil:
		return t, true, &Refusal{sqlstate.InsufficientPrivilege, "permission denied for " + command, adminUserHint}
	case s.PgBouncer != nil && argument == s.PgBouncer.Console:
		return t, true, &Refusal{sqlstate.FeatureNotSupported, command + " cannot be used on the console database", ""}
	case s.Gate.Stopping() && slices.Contains([]string{"PAUSE", "SUSPEND", "RESUME"}, command):
		return t, true, &Refusal{sqlstate.ObjectNotInPrerequisiteState, "the proxy is shutting down", "Run SHUTDOWN without an option to stop waiting."}
	}
	if err = s.checkDatabaseExists(ctx, command, argument); err == nil {
		t.Notices, err = s.runControlCommand(ctx, command, argument)
	}
	t.Tag = command
	return t, true, toConsoleError(err)
}

// runControlCommand runs a validated control command such as PAUSE or RELOAD, and returns the
// notices to send to the client.
func (s *Source) runControlCommand(ctx context.Context, command, argument string) (notices []string, err error) {
	switch command {
	case "PAUSE":
		if s.Gate.Paused(argument) {
			return nil, &Refusal{sqlstate.ObjectNotInPrerequisiteState, "already paused", "Run RESUME to end the pause."}
		}
		return nil, s.Gate.Pause(ctx, argument)
	case "SUSPEND":
		if s.Gate.Suspended() {
			return nil, &Refusal{sqlstate.ObjectNotInPrerequisiteState, "already suspended", "Run RESUME to end the suspension."}
		}
		return nil, s.Gate.Suspend(ctx)
	case "RESUME":
		if argument == "" && s.Gate.Paused("") && s.Snapshot != nil {
			if snapshot := s.Snapshot(); snapshot.hasOnlyForeignServers() {
				return nil, &Refusal{sqlstate.ObjectNotInPrerequisiteState, "the servers now belong to another cluster: run RELOAD to cut over to it, and then RESUME", "The pause continues."}
			}
		}
		if !s.Gate.Resume(argument) {
			return nil, &Refusal{sqlstate.ObjectNotInPrerequisiteState, "not paused", "SHOW CONTROLS lists each pause with the command that ends it."}
		}
	case "DISABLE", "ENABLE":
		s.Gate.Disable(argument, command == "DISABLE")
	case "RECONNECT":
		s.Gate.Reconnect(argument)
	case "WAIT_CLOSE":
		return nil, s.Gate.Reconnected(ctx, argument)
	case "KILL":
		s.Gate.Kill(argument)
	case "KILL_CLIENT":
		if s.Operator != nil {
			_, err := s.Operator.SignalClient(ctx, strings.Trim(argument, "'"), true)
			return nil, err
		}
		id, err := strconv.ParseUint(argument, 10, 64)
		if err != nil || !s.Gate.KillClient(id) {
			return nil, &Refusal{sqlstate.InvalidParameterValue, fmt.Sprintf("client %q does not exist", argument), "Use the id column of SHOW CLIENTS."}
		}
	case "RELOAD":
		changes, err := s.Gate.Reload()
		for _, c := range changes {
			if c.When == Restart {
				notices = append(notices, c.Key+" has changed; the change takes effect after a restart")
			}
		}
		return notices, err
	case "SET":
		key, value, ok := parseAssignment(argument)
		if !ok {
			return nil, &Refusal{sqlstate.SyntaxError, "syntax error: expected SET KEY = VALUE, got SET " + argument, "Run SHOW CONFIG to list the keys."}
		}
		return nil, s.Gate.Set(key, value)
	case "SHUTDOWN":
		switch wait := Awaited(strings.ToUpper(argument)); wait {
		case AwaitNothing, AwaitClients, AwaitServers:
			return nil, s.Gate.Shutdown(wait)
		default:
			return nil, &Refusal{sqlstate.SyntaxError, "unrecognized SHUTDOWN option " + argument, "Use WAIT_FOR_CLIENTS, WAIT_FOR_SERVERS or no option."}
		}
	}
	return nil, nil
}

// parseAssignment splits "KEY = VALUE" or "KEY TO VALUE". The value may be in single quotes.
func parseAssignment(text string) (key, value string, ok bool) {
	key, value, ok = strings.Cut(text, "=")
	if !ok {
		words := strings.Fields(text)
		if len(words) < 3 || !strings.EqualFold(words[1], "to") {
			return "", "", false
		}
		key, value = words[0], strings.Join(words[2:], " ")
	}
	key, value = strings.TrimSpace(key), strings.TrimSpace(value)
	if n := len(value); n > 1 && value[0] == '\'' && value[n-1] == '\'' {
		value = strings.ReplaceAll(value[1:n-1], "''", "'")
	}
	return key, value, key != ""
}

// unquoteIdentifier removes the double quotes around a name. An unquoted name keeps its case, as in
// PgBouncer's console and unlike in SQL.
func unquoteIdentifier(name string) string {
	if n := len(name); n > 1 && name[0] == '"' && name[n-1] == '"' {
		return strings.ReplaceAll(name[1:n-1], `""`, `"`)
	}
	return name
}
