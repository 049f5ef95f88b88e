package admin

import "slices"

// Activity is one process that serves a client, on whatever server.
type Activity struct {
	Node  string
	PID   string
	User  string
	App   string // application_name
	State string // as pg_stat_activity has it; of a server that does not tell, why not
	Since string // when the statement began
	Query string

	Database, Wait string
}

// activityRows tells whose each process is, too, where it is a client's of this proxy.
func activityRows(s *Source) (rows [][]string) {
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
