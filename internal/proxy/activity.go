package proxy

import (
	"context"
	"slices"
	"sync"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
)

// activityQuery lists the client backends of one server, except the backend that runs the query.
const activityQuery = `SELECT pid, COALESCE(datname, ''), COALESCE(usename, ''), application_name, COALESCE(state, ''),
 concat_ws(': ', wait_event_type, wait_event), COALESCE(to_char(query_start AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.MS"Z"'), ''), query
 FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_catalog.pg_backend_pid()`

// queryActivity reads pg_stat_activity on all servers concurrently, because a read can run on any
// of them. A server that cannot be queried yields one row with the error.
func (p *Proxy) queryActivity() []admin.Activity {
	c := p.currentConfig()
	ctx, cancel := context.WithTimeout(context.Background(), c.Monitor.Timeout)
	defer cancel()
	login := backend.Login{User: c.Monitor.User, Password: c.Monitor.Password, Database: c.Monitor.Database, TLS: c.serverTLS}
	nodes := slices.DeleteFunc(slices.Clone(p.board.View().Nodes), func(n topology.Node) bool {
		return n.State == topology.Duplicate || n.State == topology.Removed
	})
	results := make([][]admin.Activity, len(nodes))
	var wg sync.WaitGroup
	for i := range nodes {
		wg.Go(func() { // bounded by the timeout of ctx
			address, login := nodes[i].Address, login
			login.Verify = p.watcher.Verifier(nodes[i].ID)
			rows, err := backend.AskInternal(ctx, address, login, activityQuery)
			if err != nil {
				results[i] = []admin.Activity{{Node: address, State: "query failed: " + err.Error()}}
				return
			}
			for _, r := range rows {
				results[i] = append(results[i], admin.Activity{
					Node: address, PID: r[0], Database: r[1], User: r[2], App: r[3], State: r[4], Wait: r[5], Since: r[6], Query: r[7],
				})
			}
		})
	}
	wg.Wait()
	var all []admin.Activity
	for _, a := range results {
		all = append(all, a...)
	}
	return all
}
