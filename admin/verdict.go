package admin

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Verdict says whether reads and writes work, and if not, names the most serious problem.
type Verdict struct {
	State  string `json:"state"` // "good", "care" (there are warnings) or "bad"
	Title  string `json:"title"`
	Why    string `json:"why,omitempty"`
	Remedy string `json:"remedy,omitempty"` // suggested action
	Reason string `json:"reason,omitempty"` // in the state "bad", a fixed name for the problem, such as "paused"
}

// The states of a Verdict.
const (
	verdictGood    = "good"
	verdictWarning = "care" // reads and writes work, but there are warnings
	verdictBad     = "bad"  // reads or writes fail or have to wait
)

// The values of Verdict.Reason.
const (
	reasonNotReady      = "not_ready"
	reasonNoLeader      = "no_leader"
	reasonNoLease       = "no_lease"
	reasonCannotCommit  = "cannot_commit"
	reasonSuspended     = "suspended"
	reasonPaused        = "paused"
	reasonWritesPaused  = "writes_paused"
	reasonPoolExhausted = "pool_exhausted"
)

var problemReasons = []string{reasonNotReady, reasonNoLeader, reasonNoLease, reasonCannotCommit, reasonSuspended, reasonPaused, reasonWritesPaused, reasonPoolExhausted}

// healthReportInputs holds the inputs from which a Health is computed.
type healthReportInputs struct {
	*Snapshot
	status             *Status
	readyText          string // the description that the Source.Ready callback returned
	readyErr, writeErr error  // the errors that the Source.Ready and Source.Writes callbacks returned
	controls           []Control
	clients            []Client // optional; used only to say who waits and who holds connections
	now                time.Time
}

// computeHealth computes the proxy's health from the inputs in f, without side effects. It is the only
// place that decides whether the proxy is healthy.
func (f *healthReportInputs) computeHealth() Health {
	var h Health
	switch {
	case f.readyErr != nil:
		h.problems = []Verdict{f.notReadyVerdict()}
	case f.writeErr != nil:
		h.problems = []Verdict{f.readOnlyVerdict()}
	}
	pools, holders := f.listExhaustedPools()
	h.problems, h.Holders = slices.Concat(h.problems, f.listCommitProblems(), f.listPauseProblems(), pools), holders
	warnings := slices.Concat(f.listSlowCommitWarnings(), f.listRestrictionWarnings(), f.listWarnings(), f.ClusterFaults.listWarnings())
	if len(h.problems) == 0 {
		h.Verdict, h.Concerns = f.verdictWhenServing(len(warnings)), warnings
		return h
	}
	h.Verdict = h.problems[0]
	for _, p := range h.problems[1:] {
		h.Concerns = append(h.Concerns, Concern{Why: p.Title + ". " + p.Why, Remedy: p.Remedy})
	}
	h.Concerns = append(h.Concerns, warnings...)
	return h
}

// verdictWhenServing returns the health verdict for a proxy on which both reads and writes work.
func (f *healthReportInputs) verdictWhenServing(warnings int) Verdict {
	switch {
	case warnings == 1:
		return Verdict{State: verdictWarning, Title: "Reads and writes work", Why: "1 warning needs attention."}
	case warnings > 0:
		return Verdict{State: verdictWarning, Title: "Reads and writes work", Why: fmt.Sprintf("%d warnings need attention.", warnings)}
	}
	v := Verdict{State: verdictGood, Title: "Healthy"}
	followers := 0
	for i := range f.Nodes {
		switch n := &f.Nodes[i]; {
		case n.Leader:
			v.Why = n.Address + " is the leader"
		case n.servesReads():
			followers++
		}
	}
	if followers > 0 {
		v.Why += fmt.Sprintf(", with %s available for reads", pluralize(followers, "follower"))
	}
	v.Why += "."
	return v
}

// notReadyVerdict returns the Verdict for a proxy that can serve neither reads nor writes.
func (f *healthReportInputs) notReadyVerdict() Verdict {
	why, _, _ := strings.Cut(f.readyErr.Error(), "\n") // the other lines describe the nodes, which the web UI shows separately
	v := Verdict{State: verdictBad, Reason: reasonNotReady, Title: "This proxy cannot serve reads or writes", Why: toSentence(why)}
	if failover := f.failoverStateIfCoordinator(); failover != nil {
		v.Remedy = toSentence(failover.Remedy)
	}
	if f.hasOnlyForeignServers() {
		v.Remedy = otherClusterAdvice
	}
	return v
}

// otherClusterAdvice is for servers that all have another system identifier than the proxy knows.
const otherClusterAdvice = "If that is intended, as after pg_upgrade, run RELOAD between PAUSE and RESUME, " +
	"or restart the proxy without its monitor.memory file and with an empty cluster.data."

// hasOnlyForeignServers reports whether some server belongs to another cluster, and none that responds
// belongs to the proxy's.
func (s *Snapshot) hasOnlyForeignServers() bool {
	return slices.ContainsFunc(s.Nodes, func(n Node) bool { return n.State == "foreign" }) &&
		!slices.ContainsFunc(s.Nodes, func(n Node) bool { return n.State != "foreign" && n.State != "down" && n.State != "rejecting" })
}

// readOnlyVerdict returns the Verdict for a proxy that serves reads but no writes.
func (f *healthReportInputs) readOnlyVerdict() Verdict {
	v := Verdict{State: verdictBad, Reason: reasonNoLeader, Title: "Writes are unavailable", Why: toSentence(f.writeErr.Error())}
	if f.leaderAddress() != "" {
		v.Reason = reasonNoLease
		v.Title += " through this proxy"
		v.Remedy = "Check the web UI of the other proxies: they may still accept writes."
		return v
	}
	leaders, failover := f.listNodesClaimingLeadership(), f.failoverStateIfCoordinator()
	switch {
	case len(leaders) > 1:
		v.Title = fmt.Sprintf("Writes are unavailable: %d servers claim to be the leader", len(leaders))
		v.Why = toSentence(strings.Join(leaders, " and ") + " each accept writes from clients that connect to them directly")
		v.Remedy = "Determine which server has the data to keep, and stop the others."
	case failover.inProgress():
		v.Title = "A leader change is in progress"
	case failover != nil && failover.Blocked:
		v.Title = "Writes are unavailable: the leader change is blocked"
	}
	if failover == nil {
		if c := f.status.Cluster; c != nil && c.Coordinator != "" {
			v.Why = toSentence(f.writeErr.Error()) + " " + c.Coordinator + " is the coordinator; see its web UI for details."
		}
		return v
	}
	switch {
	case len(leaders) > 1:
	case failover.inProgress():
		v.Why = strings.TrimSpace("This usually takes a few seconds. Writes wait, and reads continue. " + toSentence(failover.Why))
	case failover.Why != "":
		v.Why = toSentence(failover.Why)
	}
	if failover.Remedy != "" {
		v.Remedy = toSentence(failover.Remedy)
	}
	return v
}

// failoverStateIfCoordinator returns the failover state if this proxy is the one that runs failovers (the
// coordinator), and nil otherwise.
func (f *healthReportInputs) failoverStateIfCoordinator() *FailoverState {
	if s := f.status.Failover; s != nil && s.Coordinates {
		return s
	}
	return nil
}

// inProgress reports whether a leader change is running and is not blocked. c may be nil.
func (c *FailoverState) inProgress() bool {
	return c != nil && !c.Blocked && c.Phase != "steady" && c.Phase != "maintenance" && c.Phase != "stalled" && c.Phase != "postponed"
}

// listWarnings returns warnings about nodes, slow pools, the client limit, failover and the TLS
// certificate, in that order.
func (f *healthReportInputs) listWarnings() []Concern {
	var all []Concern
	add := func(node, why, remedy string) { all = append(all, Concern{node, why, remedy}) }
	for i := range f.Nodes {
		n := &f.Nodes[i]
		if n.isHealthyOrDrained() {
			// The proxy keeps its connection to such a server, but could not open another.
			if why := f.nodeStateReason(n.Address); n.State == "usable" && why != "" {
				add(n.Address, why, "")
			}
			continue
		}
		why, remedy := "is "+n.State, ""
		if n.claimsLeadership() {
			why = "claims to be the leader"
		}
		if detail := f.nodeStateReason(n.Address); detail != "" {
			why += ": " + detail
		}
		if s := f.status.Failover; s != nil {
			for _, c := range s.Concerns {
				if c.Node == n.Address {
					remedy = c.Remedy
				}
			}
		}
		add(n.Address, why, remedy)
	}
	for _, p := range f.Pools {
		if p.OldestWait >= slowPoolWait && p.OldestWait < exhaustedPoolWait {
			add(p.Node, describePoolWait(&p), "look for long transactions in SHOW CLIENTS and SHOW ACTIVITY, or raise pool.size")
		}
	}
	if limit := int64(f.MaxClients); limit > 0 && f.Sessions.Connected*10 >= limit*9 {
		add("", fmt.Sprintf("%d of at most %d clients are connected", f.Sessions.Connected, limit), "raise max_clients, or use SHOW CLIENTS to find the source of the connections")
	}
	if s := f.status.Failover; s != nil {
		if s.Coordinates && s.Blocked && f.writeErr == nil {
			add("", "a leader change is blocked: "+s.Why, s.Remedy)
		}
		if next := s.Forecast; next != nil && next.Blocked && f.writeErr == nil {
			add("", "no follower could be promoted if the leader failed now: "+next.Why, next.Remedy)
		}
		for _, c := range s.Concerns {
			// nodes in a bad state were already reported by the loop over f.Nodes
			if n := f.findNode(c.Node); n == nil || n.isHealthyOrDrained() {
				add(c.Node, c.Why, c.Remedy)
			}
		}
		if s.Maintenance != nil {
			add("", "a maintenance window lasts until "+s.Maintenance.UTC().Format("15:04 MST")+": an unresponsive leader will not be replaced", "run lsnproxy maintenance off to end it early")
		}
	}
	if left := f.Certificate; left != nil && *left < 14*24*time.Hour {
		why := fmt.Sprintf("the TLS certificate for clients expires in %s", pluralize(int(left.Hours()/24), "day"))
		if *left <= 0 {
			why = "the TLS certificate for clients has expired"
		}
		add("", why, "replace the file tls.cert_file; the proxy loads the new certificate automatically")
	}
	return all
}

// isHealthyOrDrained reports whether the node's state needs no warning. A drained node needs none here: a drain
// by an operator is reported separately, and a drain by Patroni's noloadbalance tag may be
// permanent.
func (n *Node) isHealthyOrDrained() bool { return n.Leader || n.servesReads() || n.State == "drained" }

// servesReads reports whether the node is a follower that can serve reads.
func (n *Node) servesReads() bool { return n.Follows && n.State == "usable" }

func (f *healthReportInputs) leaderAddress() string {
	for i := range f.Nodes {
		if f.Nodes[i].Leader {
			return f.Nodes[i].Address
		}
	}
	return ""
}

// listNodesClaimingLeadership returns the addresses of the nodes that report themselves as a primary.
func (f *healthReportInputs) listNodesClaimingLeadership() (all []string) {
	for i := range f.Nodes {
		if n := &f.Nodes[i]; n.claimsLeadership() {
			all = append(all, n.Address)
		}
	}
	return all
}

func (f *healthReportInputs) findNode(address string) *Node {
	for i := range f.Nodes {
		if f.Nodes[i].Address == address {
			return &f.Nodes[i]
		}
	}
	return nil
}

// nodeStateReason returns the reason for a node's state. It removes the prefix of a dial error, which
// repeats the node's address.
func (f *healthReportInputs) nodeStateReason(address string) string {
	for i := range f.status.Nodes {
		if f.status.Nodes[i].Address == address {
			return dialErrorPrefix.ReplaceAllString(f.status.Nodes[i].Detail, "")
		}
	}
	return ""
}

var dialErrorPrefix = regexp.MustCompile(`^dial \S+ \S+: (connect: )?`)

// toSentence capitalizes text and adds a period unless it ends with punctuation.
func toSentence(text string) string {
	if text == "" {
		return ""
	}
	if word, _, _ := strings.Cut(text, " "); !strings.ContainsAny(word, ".:/") { // do not capitalize a node's address
		first, size := utf8.DecodeRuneInString(text)
		text = string(unicode.ToUpper(first)) + text[size:]
	}
	if !strings.ContainsAny(text[len(text)-1:], ".!?") {
		text += "."
	}
	return text
}

// pluralize formats a count with its noun, as in "1 follower" and "2 followers".
func pluralize(n int, thing string) string {
	if n != 1 {
		thing += "s"
	}
	return fmt.Sprintf("%d %s", n, thing)
}
