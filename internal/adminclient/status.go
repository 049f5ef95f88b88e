package adminclient

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"text/tabwriter"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

// PrintStatus prints s as JSON or as text. For text it also queries the coordinator's failover
// progress.
func (r *Client) PrintStatus(to io.Writer, s *admin.Status, asJSON bool) error {
	if asJSON {
		e := json.NewEncoder(Terminal{to})
		e.SetIndent("", "  ")
		return e.Encode(s)
	}
	r.mergeCoordinatorState(s)
	return printStatus(to, s)
}

// mergeCoordinatorState copies the coordinator's failover progress into s, if s comes from another
// proxy. Errors are ignored.
func (r *Client) mergeCoordinatorState(s *admin.Status) {
	if s.Failover == nil || s.Cluster == nil || s.Failover.Coordinates {
		return
	}
	for _, m := range s.Cluster.Members {
		if m.ID != s.Cluster.Coordinator || m.HTTP == "" {
			continue
		}
		var there admin.Status
		coordinator := Client{Address: m.HTTP, Timeout: time.Second, DefaultHost: r.DefaultHost, Credentials: r.Credentials}
		if coordinator.Call(http.MethodGet, "/status", &there) == nil && there.Failover != nil && there.Failover.Coordinates {
			f := there.Failover
			s.Failover.Coordinates, s.Failover.Phase, s.Failover.Blocked, s.Failover.Why, s.Failover.Remedy = true, f.Phase, f.Blocked, f.Why, f.Remedy
		}
	}
}

// PrintVoters prints the members of the proxy cluster and whether each is a voter.
func (r *Client) PrintVoters(to io.Writer) error {
	var s admin.Status
	if err := r.Call(http.MethodGet, "/status", &s); err != nil {
		return err
	}
	if s.Cluster == nil {
		_, err := fmt.Fprintln(to, "this proxy is standalone: it has no cluster section, so there are no voters")
		return err
	}
	w := tabwriter.NewWriter(to, 0, 8, 2, ' ', 0)
	printMembers(w, s.Cluster)
	return w.Flush()
}
