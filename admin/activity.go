package admin

import (
	"encoding/json"
	"net/http"
	"slices"
)

// Activity is one row of a node's pg_stat_activity: a backend that serves a client.
type Activity struct {
	Node  string
	PID   string
	User  string
	App   string // application_name
	State string // as in pg_stat_activity, or the error if the node could not be queried
	Since string // start time of the statement
	Query string

	Database, Wait string
}

// buildShowActivityRows returns the rows of SHOW ACTIVITY. For a backend that serves a client of this proxy,
// the row includes that client's address and PID.
func buildShowActivityRows(s *Source) (rows [][]string) {
	if s.Activity == nil {
		return nil
	}
	type process struct{ node, pid string }
	clients := make(map[process]Client)
	if s.Clients != nil {
		for _, c := range s.Clients() {
			if c.Node != "" {
				clients[process{c.Node, formatNumber(c.ServerPID)}] = c
			}
		}
	}
	for _, a := range s.Activity() {
		client, clientPID := "", ""
		if c, ok := clients[process{a.Node, a.PID}]; ok {
			client, clientPID = c.Address, formatNumber(c.PID)
		}
		rows = append(rows, []string{a.Node, a.PID, a.Database, a.User, a.App, a.State, a.Wait, a.Since, client, clientPID, a.Query})
	}
	slices.SortStableFunc(rows, func(a, b []string) int { return slices.Compare(a[:2], b[:2]) })
	return rows
}

// registerActivityHandlers registers POST /show/activity. The request queries every server, so it
// uses POST, which needs the same authorization as an admin command.
func (s *Source) registerActivityHandlers(mux *http.ServeMux) {
	if s.Backends == nil {
		return
	}
	mux.HandleFunc("POST /show/activity", func(w http.ResponseWriter, _ *http.Request) {
		t, _ := (&Source{Activity: s.Backends, Clients: s.Clients}).runShowCommand("activity")
		query := slices.Index(t.Columns, "query")
		columns := slices.Delete(slices.Clone(t.Columns), query, query+1)
		rows := make([]jsonRow, len(t.Rows))
		for i, row := range t.Rows {
			rows[i] = jsonRow{columns, slices.Delete(row, query, query+1)}
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(rows) // fails only if the client has disconnected
	})
}
