package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// DeadServerChange is an operator's command to declare a server dead, or to withdraw that
// declaration.
type DeadServerChange struct {
	Address        string
	Revive         bool // withdraw the declaration
	AcceptDataLoss bool // the declaration may lose commits that a synchronous standby confirmed
}

// DeadServerResult is the response of PUT and DELETE /dead-servers/NODE, and of PUT /leader/NODE.
type DeadServerResult struct {
	Effect string `json:"effect"` // one or more lines for the operator
}

// deadServerCommands lists the syntax and the SHOW HELP text of the console commands.
var deadServerCommands = [][]string{
	{"SERVER DEAD 'HOST:PORT' [ACCEPT DATA LOSS]", "declare a server permanently lost, so that no proxy uses it and no failover waits for it"},
	{"SERVER REVIVE 'HOST:PORT'", "use a dead server again after it has been rebuilt"},
	{"SERVER ADOPT 'HOST:PORT' [ACCEPT DATA LOSS]", "make a server that someone else has promoted the leader"},
}

// registerDeadServerHandlers registers PUT and DELETE /dead-servers/NODE, and PUT /leader/NODE. PUT
// takes the parameter accept_data_loss.
func (s *Source) registerDeadServerHandlers(mux *http.ServeMux) {
	handle := func(pattern string, command func(r *http.Request, acceptDataLoss bool) (string, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			accept, ok := parseBoolParameter(w, r, "accept_data_loss")
			if !ok {
				return
			}
			effect, err := command(r, accept)
			if err != nil {
				Answer(w, r, err)
				return
			}
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(DeadServerResult{effect}) // fails only if the client has disconnected
		})
	}
	if s.SetDead != nil {
		setDead := func(r *http.Request, accept bool) (string, error) {
			return s.SetDead(r.Context(), DeadServerChange{Address: r.PathValue("node"), Revive: r.Method == http.MethodDelete, AcceptDataLoss: accept})
		}
		handle("PUT /dead-servers/{node...}", setDead)
		handle("DELETE /dead-servers/{node...}", setDead)
	}
	if s.Adopt != nil {
		handle("PUT /leader/{node...}", func(r *http.Request, accept bool) (string, error) {
			return s.Adopt(r.Context(), r.PathValue("node"), accept)
		})
	}
}

// parseBoolParameter returns an optional parameter of a request. It refuses the request if the value
// is invalid.
func parseBoolParameter(w http.ResponseWriter, r *http.Request, name string) (value, ok bool) {
	text := r.URL.Query().Get(name)
	value, err := strconv.ParseBool(text)
	if err != nil && text != "" {
		http.Error(w, fmt.Sprintf("invalid %s %q: expected true or false", name, text), http.StatusBadRequest)
		return false, false
	}
	return value, true
}

// runServerCommand runs the console's SERVER DEAD, REVIVE or ADOPT, given the words after SERVER.
func (s *Source) runServerCommand(ctx context.Context, words []string) (Table, error) {
	var change DeadServerChange
	syntax := ""
	if len(words) >= 2 {
		change.Address = strings.Trim(words[1], `'"`)
		syntax = strings.ToUpper(strings.Join(append([]string{words[0]}, words[2:]...), " "))
	}
	syntax, change.AcceptDataLoss = strings.CutSuffix(syntax, " ACCEPT DATA LOSS")
	change.Revive = syntax == "REVIVE"
	var effect string
	var err error
	switch {
	case syntax != "DEAD" && syntax != "ADOPT" && (!change.Revive || change.AcceptDataLoss):
		return Table{}, &Refusal{sqlstate.SyntaxError, "expected " + deadServerCommands[0][0] + ", " + deadServerCommands[1][0] + " or " + deadServerCommands[2][0], helpHint}
	case syntax == "ADOPT" && s.Adopt != nil:
		effect, err = s.Adopt(ctx, change.Address, change.AcceptDataLoss)
	case syntax != "ADOPT" && s.SetDead != nil:
		effect, err = s.SetDead(ctx, change)
	default:
		return Table{}, &Refusal{sqlstate.FeatureNotSupported, "SERVER is not available in this session", adminUserHint}
	}
	if err != nil {
		return Table{}, &Refusal{sqlstate.ObjectNotInPrerequisiteState, err.Error(), "Check SHOW NODES and SHOW FAILOVER for the current state."}
	}
	return Table{Tag: "SERVER", Notices: strings.Split(effect, "\n")}, nil
}
