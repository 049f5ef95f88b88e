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

// DeadServerResult is the response of PUT and DELETE /dead-servers/NODE.
type DeadServerResult struct {
	Effect string `json:"effect"` // one or more lines for the operator
}

// deadServerCommands lists the syntax and the SHOW HELP text of the console commands.
var deadServerCommands = [][]string{
	{"SERVER DEAD 'HOST:PORT' [ACCEPT DATA LOSS]", "declare a server permanently lost, so that no proxy uses it and no failover waits for it"},
	{"SERVER REVIVE 'HOST:PORT'", "use a dead server again after it has been rebuilt"},
}

// registerDeadServerHandlers registers PUT /dead-servers/NODE?accept_data_loss=true and DELETE
// /dead-servers/NODE.
func (s *Source) registerDeadServerHandlers(mux *http.ServeMux) {
	if s.SetDead == nil {
		return
	}
	handle := func(w http.ResponseWriter, r *http.Request) {
		change := DeadServerChange{Address: r.PathValue("node"), Revive: r.Method == http.MethodDelete}
		if text := r.URL.Query().Get("accept_data_loss"); text != "" {
			var err error
			if change.AcceptDataLoss, err = strconv.ParseBool(text); err != nil {
				http.Error(w, fmt.Sprintf("invalid accept_data_loss %q: expected true or false", text), http.StatusBadRequest)
				return
			}
		}
		effect, err := s.SetDead(r.Context(), change)
		if err != nil {
			Answer(w, r, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(DeadServerResult{effect}) // fails only if the client has disconnected
	}
	mux.HandleFunc("PUT /dead-servers/{node...}", handle)
	mux.HandleFunc("DELETE /dead-servers/{node...}", handle)
}

// runServerCommand runs the console's SERVER DEAD or SERVER REVIVE, given the words after SERVER.
func (s *Source) runServerCommand(ctx context.Context, words []string) (Table, error) {
	var change DeadServerChange
	syntax := ""
	if len(words) >= 2 {
		change.Address = strings.Trim(words[1], `'"`)
		syntax = strings.ToUpper(strings.Join(append([]string{words[0]}, words[2:]...), " "))
	}
	switch syntax {
	case "DEAD":
	case "DEAD ACCEPT DATA LOSS":
		change.AcceptDataLoss = true
	case "REVIVE":
		change.Revive = true
	default:
		return Table{}, &Refusal{sqlstate.SyntaxError, "expected " + deadServerCommands[0][0] + " or " + deadServerCommands[1][0], helpHint}
	}
	if s.SetDead == nil {
		return Table{}, &Refusal{sqlstate.FeatureNotSupported, "SERVER is not available in this session", adminUserHint}
	}
	effect, err := s.SetDead(ctx, change)
	if err != nil {
		return Table{}, &Refusal{sqlstate.ObjectNotInPrerequisiteState, err.Error(), "Check SHOW NODES and SHOW FAILOVER for the current state."}
	}
	return Table{Tag: "SERVER", Notices: strings.Split(effect, "\n")}, nil
}
