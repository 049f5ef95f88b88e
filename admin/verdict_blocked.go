package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A short wait for a pooled connection is normal under load. These thresholds apply to the longest
// current wait of a pool.
const (
	slowPoolWait      = 250 * time.Millisecond // a wait this long causes a warning
	exhaustedPoolWait = time.Second            // after a wait this long, clients count as blocked
)

// The maximum numbers of exhausted pools, of clients that hold their connections, and of groups of
// such clients that a health report lists.
const (
	maxExhaustedPools = 5
	maxHolders        = 10
	maxHolderGroups   = 3
)

// Holder is a client that holds a connection of an exhausted pool. It has no statement text,
// because the HTTP port shows it without authentication.
type Holder struct {
	ID          uint64  `json:"id,string"` // Client.ID; a string, because JavaScript would round a large number
	Address     string  `json:"address"`
	User        string  `json:"user"`
	Database    string  `json:"database"`
	Application string  `json:"application"`
	Node        string  `json:"node"`
	State       string  `json:"state"`
	Pinned      string  `json:"pinned,omitempty"`
	Seconds     float64 `json:"seconds"` // how long the client has held the connection
}

// listPauseProblems returns a Verdict for each pause that is in force.
func (f *healthReportInputs) listPauseProblems() (all []Verdict) {
	for _, c := range f.controls {
		v := Verdict{State: verdictBad, Remedy: "When the maintenance is finished, run " + c.Undo() + " on the console."}
		switch {
		case c.Kind == ControlSuspend:
			v.Reason, v.Title, v.Why = reasonSuspended, "All clients are suspended", "Every request has had to wait"
		case c.Kind == ControlPause && c.Target == "":
			v.Reason, v.Title, v.Why = reasonPaused, "All databases are paused", "New transactions have had to wait"
		case c.Kind == ControlPause:
			v.Reason, v.Title, v.Why = reasonPaused, fmt.Sprintf("Database %q is paused", c.Target), "New transactions have had to wait"
		case c.Kind == ControlPauseWrites:
			v.Reason, v.Title, v.Why = reasonWritesPaused, "Writes are paused", "Reads continue, but new writes have had to wait"
		default:
			continue
		}
		v.Why += fmt.Sprintf(" for the last %v.", roundForDisplay(f.now.Sub(c.Since)))
		if n := f.countWaitingClients(c.Target); n > 0 {
			v.Why += fmt.Sprintf(" Waiting now: %s.", pluralize(n, "client"))
		}
		all = append(all, v)
	}
	return all
}

// countWaitingClients returns the number of waiting clients of a database, or of all if the name is "".
func (f *healthReportInputs) countWaitingClients(database string) (n int) {
	for i := range f.clients {
		if c := &f.clients[i]; c.Waiting && (database == "" || c.Database == database) {
			n++
		}
	}
	return n
}

// listRestrictionWarnings returns a warning for each disabled database, blocked statement and drained
// follower. Unlike pauses, these restrictions do not make clients wait.
func (f *healthReportInputs) listRestrictionWarnings() (all []Concern) {
	for _, c := range f.controls {
		concern := Concern{Remedy: "to lift this, run " + c.Undo() + " on the console"}
		switch c.Kind {
		case ControlDisable:
			concern.Why = fmt.Sprintf("database %q has refused new clients", c.Target)
		case ControlBlock:
			concern.Why = "statements with the fingerprint " + c.Target + " have been blocked"
		case ControlDrain:
			concern.Node, concern.Why = c.Target, "has been drained"
		default:
			continue
		}
		concern.Why += fmt.Sprintf(" for the last %v", roundForDisplay(f.now.Sub(c.Since)))
		all = append(all, concern)
	}
	return all
}

// listExhaustedPools returns a Verdict for each exhausted pool, up to a limit and with the longest wait
// first. It also returns the clients that have held connections of those pools for the longest
// time.
func (f *healthReportInputs) listExhaustedPools() (all []Verdict, holders []Holder) {
	pools := slices.DeleteFunc(slices.Clone(f.Pools), func(p Pool) bool { return p.OldestWait < exhaustedPoolWait })
	slices.SortStableFunc(pools, func(a, b Pool) int { return cmp.Compare(b.OldestWait, a.OldestWait) })
	var clients []*Client
	for _, p := range pools[:min(len(pools), maxExhaustedPools)] {
		v := Verdict{
			State: verdictBad, Reason: reasonPoolExhausted, Title: "A connection pool is exhausted", Why: p.Node + " " + describePoolWait(&p) + ".",
			Remedy: "Disconnect a client that holds a connection for too long (lsnproxy client disconnect ID), or raise pool.size. " +
				"idle_transaction_timeout and query_timeout end such clients automatically.",
		}
		switch {
		case p.OnlyFallbacksWait:
			v.Title = "Reads have exhausted their share of the leader's pool"
			v.Remedy = "Find out why the followers do not serve these reads, or raise pool.fallback_share."
		case p.isCappedBelowPoolSize():
			v.Remedy = "The pool is below pool.size. Check max_database_connections, max_user_connections, and whether the server accepts more connections."
		}
		if own := f.listClientsHoldingPoolConns(&p); len(own) > 0 {
			v.Why += " Held by " + summarizeConnHolders(own) + "."
			clients = append(clients, own...)
		}
		all = append(all, v)
	}
	slices.SortFunc(clients, compareLongestHeldFirst)
	// remove duplicates: a client can be listed for several pools that share a connection limit
	clients = slices.Compact(clients)
	for _, c := range clients[:min(len(clients), maxHolders)] {
		holders = append(holders, Holder{
			ID: c.ID, Address: c.Address, User: c.User, Database: c.Database, Application: c.Application, Node: c.Node,
			State: c.State, Pinned: c.Pinned, Seconds: roundForDisplay(c.Held).Seconds(),
		})
	}
	return all, holders
}

// describePoolWait describes the clients that wait for a connection of the pool. The text is a
// sentence without its subject, which is the node's address.
func describePoolWait(p *Pool) string {
	abandoned := ""
	if p.Abandoned > 0 {
		abandoned = fmt.Sprintf(" (%d by backends whose clients are gone)", p.Abandoned)
	}
	return fmt.Sprintf("has no free connection for %s of user %s in database %s: %d of %d are in use%s, and the longest wait is %v",
		pluralize(p.Waiting, "client"), p.User, p.Database, p.Open-p.Idle, p.Size, abandoned, roundForDisplay(p.OldestWait))
}

// isCappedBelowPoolSize reports whether a pool with waiting clients stays below its maximum size, usually
// because of the connection limit of its database or user.
func (p *Pool) isCappedBelowPoolSize() bool { return p.Open < p.Size && !p.OnlyFallbacksWait }

// listClientsHoldingPoolConns returns the clients that hold the pool's connections, with the longest-held connection
// first. If a per-database or per-user limit may be keeping the pool below its size, the result
// also covers the node's other pools of that database or user.
func (f *healthReportInputs) listClientsHoldingPoolConns(p *Pool) (all []*Client) {
	for i := range f.clients {
		c := &f.clients[i]
		sameDatabase, sameUser := c.Database == p.Database, c.ServerUser == p.User
		if c.Node == p.Node && c.State != "replication" && (sameDatabase && sameUser || p.isCappedBelowPoolSize() && (sameDatabase || sameUser)) {
			all = append(all, c)
		}
	}
	slices.SortFunc(all, compareLongestHeldFirst)
	return all
}

func compareLongestHeldFirst(a, b *Client) int {
	return cmp.Or(cmp.Compare(b.Held, a.Held), cmp.Compare(a.ID, b.ID))
}

// summarizeConnHolders returns a text that names the users and applications that hold the most
// connections. The clients must be sorted with the longest-held connection first.
func summarizeConnHolders(holders []*Client) string {
	type group struct {
		longest *Client
		count   int
	}
	var groups []group
	for _, c := range holders {
		i := slices.IndexFunc(groups, func(g group) bool { return g.longest.User == c.User && g.longest.Application == c.Application })
		if i < 0 {
			i, groups = len(groups), append(groups, group{longest: c})
		}
		groups[i].count++
	}
	slices.SortStableFunc(groups, func(a, b group) int { return cmp.Compare(b.count, a.count) })
	var parts []string
	others := len(holders)
	for _, g := range groups[:min(len(groups), maxHolderGroups)] {
		who := "user " + g.longest.User
		if name := g.longest.Application; name != "" {
			who = fmt.Sprintf("application %q (%s)", name, who)
		}
		parts = append(parts, fmt.Sprintf("%s of %s for up to %v", pluralize(g.count, "client"), who, roundForDisplay(g.longest.Held)))
		others -= g.count
	}
	if others > 0 {
		parts = append(parts, pluralize(others, "other client"))
	}
	return strings.Join(parts, "; ")
}

// roundForDisplay rounds a duration to tenths of a second, or from ten seconds on to whole seconds.
func roundForDisplay(d time.Duration) time.Duration {
	if d < 10*time.Second {
		return max(0, d).Round(time.Second / 10)
	}
	return d.Round(time.Second)
}
