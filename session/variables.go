package session

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Servers treat the proxy's variables (lsnproxy.*) as custom settings. So a server handles their
// SET, RESET and SHOW in any protocol, format and transaction state, and a rollback undoes a SET.
// A server knows only the values that the session has set. For SHOW, the proxy therefore defines the
// setting on the connection, and replaces the row (variables_rows.go).

// showableVariables lists the proxy variables that SHOW accepts.
var showableVariables = append([]string{"token", "node", "pinned", "route"}, variable.Names...)

// defineShownVariablesSQL returns the commands that keep the server from rejecting the batch's SHOW
// statements. RESET defines a custom setting. It returns nil in a failed transaction, where that would fail.
func (s *session) defineShownVariablesSQL(b *batch) (queries []string) {
	for _, name := range b.shownVariables {
		if s.txn.ServerStatus() != wire.Failed && slices.Contains(showableVariables, name) && !s.settings.HasVariable(name) {
			queries = append(queries, "RESET "+variable.Prefix+name)
		}
	}
	return queries
}

func (s *session) variableValue(name string) string {
	switch name {
	case "token":
		if s.tokenState.Token().IsZero() {
			return ""
		}
		return s.srv.board.View().Token(s.tokenState.Token()).String()
	case "node":
		return s.routeSummary()
	case "route":
		return s.routeDetails()
	case "pinned":
		return s.pins.String()
	default:
		return variable.FormatValue(s.policy, name)
	}
}

// updateTokenBeforeShow updates the session's token before a batch runs SHOW lsnproxy.token. The
// token always covers the session's writes, or an error is returned. It covers the session's reads
// if their WAL position can be found within the wait budget.
func (s *session) updateTokenBeforeShow(b *batch) error {
	limit := s.policy.Budget()
	if s.tokenState.HasPendingWrite() {
		limit = s.srv.options().LeaderWait
	}
	shows := slices.Contains(b.shownVariables, "token")
	if shows && s.followerRead.Node() != noNode {
		if err := s.awaitLeaderBeforeTokenReport(&b.class); err != nil {
			return err
		}
	}
	if s.updateTokenWithPendingLSNs(wait.After(limit)) || !s.tokenState.HasPendingWrite() || !shows {
		return nil
	}
	if s.waiter.Cancelled {
		return errCancelled
	}
	if err := s.checkForLostWrites(); err != nil || !s.tokenState.HasPendingWrite() {
		return err
	}
	return &wire.Error{Code: sqlstate.CannotConnectNow, Message: "could not determine the WAL position of the last write", Detail: "No leader is available.", Hint: "Try again in a moment."}
}

// variablesSetBy returns the assignments to lsnproxy.* settings in the classified statement.
func variablesSetBy(class *route.Class) (all []variable.Assignment) {
	for set := range strings.SplitSeq(class.Owns[1:], "\x00") {
		name, value, _ := strings.Cut(set, "=")
		all = append(all, variable.Assignment{Name: name, Value: value})
	}
	return all
}

// setVariables applies assignments of lsnproxy.* settings to the current batch's read policy. An
// assigned token stays in effect even if the transaction rolls back, because requiring a later WAL
// position is always safe.
func (s *session) setVariables(all []variable.Assignment) error {
	p := *s.policy
	for _, v := range all {
		if v.Name == "token" {
			continue
		}
		var err error
		if p, err = variable.Apply(p, *s.basePolicy, v.Name, v.Value); err != nil {
			return err
		}
	}
	if p != *s.policy {
		if p.Unbounded() {
			return errNoStalenessBound
		}
		changed := p // allocate only if the policy has changed
		s.policy = &changed
	}
	for _, v := range all {
		if v.Name != "token" {
			continue
		}
		before := s.tokenState.Token()
		if err := s.importToken(v.Value); err != nil {
			return err
		}
		if s.tokenState.Token() != before {
			s.txn.RecordNewToken()
		}
	}
	return nil
}

// errNoStalenessBound rejects the consistency level "bounded" when no staleness limit is set.
var errNoStalenessBound = &wire.Error{
	Code: sqlstate.InvalidParameterValue, Message: "lsnproxy.consistency cannot be \"bounded\" without a staleness limit",
	Hint: "Set lsnproxy.staleness first, to a time such as 500ms or a size such as 16MB.",
}

// chooseBatchPolicy sets s.policy to the policy of the transaction or session, modified by the
// batch's hints and SET commands. Hints on COMMIT, ROLLBACK and savepoint commands are ignored, so
// that an invalid hint cannot block them.
func (s *session) chooseBatchPolicy(b *batch) error {
	s.policy = s.txn.Policy(s.sessionPolicy)
	class := &b.class
	if b.hints != nil && class.Kind != route.Commit && class.Kind != route.Rollback && class.Reason != route.ReasonSavepoint {
		b.setsPolicy = class.Kind == route.Begin || class.Kind == route.BeginReadOnly
		if err := s.applyHints(b); err != nil {
			return err
		}
	}
	if class.Owns != "" && s.cycle.hasBind { // validate the values before the server accepts them
		b.setsPolicy = true
		s.policy = s.txn.Policy(s.sessionPolicy)
		return s.setVariables(variablesSetBy(class))
	}
	return nil
}

// saveTxnPolicy keeps the policy that a batch has set until the transaction ends. After a possible RESET ALL,
// the policy is at least as strict as the initial one.
func (s *session) saveTxnPolicy(b *batch) {
	if s.txn.Status() != wire.InTx {
		return
	}
	class := &b.class
	if b.setsPolicy {
		s.txn.SetPolicy(s.policy, s.sessionPolicy)
	}
	if s.cycle.hasBind && route.HasSetting(class.Resets, route.AllSettings) {
		both := s.txn.Policy(s.sessionPolicy).Join(s.basePolicy)
		s.txn.SetPolicy(&both, s.sessionPolicy)
	}
	if class.Reason == route.ReasonSavepoint || class.Chain || class.Multi && (class.Ends || !b.setsPolicy) {
		s.txn.RevertPolicy()
	}
}

// applyQueriedVariable applies the value of a proxy variable, as queried from the server, to the
// session's policy or token. If a function set the value, the proxy has not validated it yet, and the
// client gets a warning if it is invalid. The result says whether the session keeps it as a setting.
func (s *session) applyQueriedVariable(name, value string) bool {
	if name == "token" {
		if !s.hasToken(value) { // a SET has been imported before it ran
			s.warnOfError(s.importToken(value))
		}
		return false
	}
	p, err := variable.Apply(*s.sessionPolicy, *s.basePolicy, name, value)
	if s.warnOfError(err) {
		return false
	}
	s.sessionPolicy = &p
	if p == *s.basePolicy {
		s.sessionPolicy = s.basePolicy
	}
	return true
}

// warnOfError sends a non-fatal error to the client as a warning, and reports whether err is one.
func (s *session) warnOfError(err error) bool {
	e, ok := asNonFatalError(err)
	if ok {
		notice := *e
		notice.Severity = "WARNING"
		s.front.Out.AppendMessage(s.serverConn, notice.AppendNotice)
	}
	return ok
}

// hasToken reports whether the session's token covers the given one, or what a failover has left of it.
func (s *session) hasToken(text string) bool {
	t, err := lsn.ParseToken(strings.TrimSpace(text))
	v := s.srv.board.View()
	return err == nil && t.System == v.System && v.History.Covers(s.tokenState.Token(), v.Kept(t.Position))
}

// importToken validates a token from the client, and makes the session's later reads see the writes
// that the token covers.
func (s *session) importToken(text string) error {
	reject := func(hint, format string, args ...any) error {
		s.srv.counters.TokensRefused.Add(1)
		return &wire.Error{
			Code: sqlstate.InvalidParameterValue, Message: fmt.Sprintf("invalid value for parameter \"lsnproxy.token\": \"%s\"", text),
			Detail: fmt.Sprintf(format, args...), Hint: hint,
		}
	}
	t, err := lsn.ParseToken(strings.TrimSpace(text))
	if err != nil {
		return reject("Use a value returned by SHOW lsnproxy.token.", "%v.", err)
	}
	if t == (lsn.Token{}) {
		return nil
	}
	v := s.srv.board.View()
	for deadline := wait.After(s.srv.options().LeaderWait); !anyNodeReachedToken(v, t); v = s.srv.board.View() {
		leader, ok := s.awaitLeaderPosition(deadline)
		mayWait := !wait.HasPassed(deadline) && !s.waiter.Cancelled && !s.mustStopForShutdown()
		if !ok && mayWait && s.waiter.Sleep(leaseRetryDelay) {
			continue // a new leader's first health check can come before the write lease
		}
		if s.srv.isFormerSystemID(t.System) { // token from the cluster before a cutover: the new leader has its writes, so use the leader's position
			t = s.srv.board.View().Token(leader)
		}
		if v = s.srv.board.View(); ok {
			t.Timeline = v.TimelineOfToken(t.Timeline, topology.Now())
		}
		switch {
		case v.System != 0 && t.System != v.System:
			return reject("A token is valid only for the database system that issued it. Continue without the token.",
				"The token belongs to database system %d, but this is database system %d.", t.System, v.System)
		case !ok && s.waiter.Cancelled:
			return errCancelled
		case !ok:
			return &wire.Error{
				Code: sqlstate.CannotConnectNow, Message: "cannot validate the token because no leader is available",
				Hint: "Try again in a moment. Without the token, the statement may not see the writes that the token covers.",
			}
		case t.Timeline < v.History.Timeline && !v.History.Contains(t.Position):
			s.srv.counters.LostWrites.Add(1)
			s.tokenState.ImportToken(v, v.Kept(t.Position))
			s.tokenState.ScheduleTokenReport() // the client's token covers a lost write, so send a new one
			return s.reportLostWrite(lostWriteError(t.Position))
		case !v.History.Covers(leader, t.Position):
			return reject("The servers may have been restored from a backup after the token was issued. Continue without the token.", "The token is ahead of the leader, which is at %v.", leader)
		}
		break
	}
	s.srv.counters.TokensImported.Add(1)
	s.tokenState.ImportToken(v, t.Position)
	return nil
}

// anyNodeReachedToken reports whether a usable node is known to have reached the token's position.
func anyNodeReachedToken(v *topology.View, t lsn.Token) bool {
	return t.System == v.System && slices.ContainsFunc(v.Nodes, func(n topology.Node) bool {
		return n.State == topology.Usable && v.History.Covers(n.Position, t.Position)
	})
}

// routeSummary returns the value of lsnproxy.node: which node served the previous statement, and
// why.
func (s *session) routeSummary() string {
	r := s.lastRoute
	if r.why == placement.WhyNotRouted {
		return r.why.String()
	}
	v := s.srv.board.View()
	role := "follower"
	if r.onLeader {
		role = "leader"
	}
	return v.Nodes[r.node].Address + " " + role + ": " + r.why.String() + "; statement: " + r.reason.String() + describeMissingCatalog(r.why, r.reason)
}

// routeDetails returns the value of lsnproxy.route: how the previous statement was routed, one item
// per line.
func (s *session) routeDetails() string {
	r := s.lastRoute
	if r.why == placement.WhyNotRouted {
		return r.why.String()
	}
	v := r.view
	if v == nil {
		v = s.srv.board.View()
	}
	var b strings.Builder
	line := func(name, format string, args ...any) {
		fmt.Fprintf(&b, name+": "+format+"\n", args...)
	}
	line("statement", "%v", r.reason)
	if c := r.cause; c != nil && c.Text != r.reason.String() {
		line("cause", "%s", s.settings.Sanitize(c.Text))
		if c.Remedy != "" {
			line("remedy", "%s", s.settings.Sanitize(c.Remedy))
		}
	}
	line("level", "%s", r.describeConsistencyLevel())
	if need := r.requiredPos; !need.IsZero() {
		line("needed", "%v", v.Token(need))
	}
	if r.waited > 0 {
		line("waited", "%v", r.waited.Round(time.Microsecond))
	}
	line("served by", "%s", s.routeSummary())
	for i := range v.Nodes {
		n := &v.Nodes[i]
		line("node", "%s %v %v at %v, %s", n.Address, n.Role, n.State, n.Position, describeLag(n))
	}
	return strings.TrimSuffix(b.String(), "\n")
}

// describeConsistencyLevel returns the name of the read's consistency level. For the level "auto" it adds how the
// required WAL position was found.
func (r *routeDecision) describeConsistencyLevel() string {
	switch {
	case r.level != placement.LevelAuto || r.requiredPos.IsZero() || r.why == placement.WhyTablesChanged:
		return r.level.String()
	case r.soleProxy:
		return "auto, from known commits because this proxy is alone"
	default:
		return "auto, from a new sample of the leader"
	}
}

// describeLag describes a node's replication lag.
func describeLag(n *topology.Node) string {
	switch {
	case n.Role == topology.RoleLeader:
		return "no lag"
	case n.LagBytes == topology.LagBytesUnknown:
		return "lag unknown"
	case n.Lag == topology.LagUnknown:
		return fmt.Sprintf("%d bytes behind, time lag unknown", n.LagBytes)
	default:
		return fmt.Sprintf("%d bytes and %v behind", n.LagBytes, n.Lag.Round(time.Microsecond))
	}
}

// applyStartupVariables sets the session's policy from the lsnproxy.* startup parameters. It
// returns the token assignments, which can be imported only after the client is admitted.
func (s *session) applyStartupVariables(params []wire.Param) (tokens []variable.Assignment, err error) {
	var others []variable.Assignment
	for _, p := range params {
		switch v := (variable.Assignment{Name: p.Name, Value: p.Value}); {
		case p.Name == "token":
			tokens = append(tokens, v)
		case slices.Contains(variable.Names, p.Name):
			others = append(others, v)
		default:
			return nil, &wire.Error{
				Code: sqlstate.UndefinedObject, Message: "unrecognized configuration parameter \"lsnproxy." + p.Name + "\"",
				Hint: "The startup parameters of the proxy are lsnproxy.token, lsnproxy." + strings.Join(variable.Names, ", lsnproxy.") + ".",
			}
		}
	}
	s.startupVariables = others
	err = s.setVariables(others)
	s.sessionPolicy, s.basePolicy = s.policy, s.policy
	return tokens, err
}

// addHint records a statement's routing hint (an lsnproxy comment in the SQL) in the batch. The
// argument is nil if the statement has no hint.
func (b *batch) addHint(h *variable.Hint) {
	switch {
	case h == nil:
		b.hasUnhinted = true
	case !slices.Contains(b.hints, h):
		b.hints = append(b.hints, h)
	}
}

// applyHints sets s.policy to a policy that is strict enough for every statement in the batch. A
// statement without a hint requires the current policy.
func (s *session) applyHints(b *batch) error {
	original := s.policy
	var all *placement.Policy
	if b.hasUnhinted {
		all = original
	}
	for _, h := range b.hints {
		if h.Err != nil {
			return h.Err
		}
		s.policy = original
		if err := s.setVariables(h.Variables); err != nil {
			return err
		}
		if all != nil && all != s.policy {
			both := all.Join(s.policy)
			s.policy = &both
		}
		all = s.policy
	}
	return nil
}

// awaitLeaderPosition returns the leader's position from a health check that begins now. It returns false if there is none by the
// deadline, or if the proxy has no write lease, so that other proxies may have a new leader.
func (s *session) awaitLeaderPosition(deadline topology.Instant) (lsn.Position, bool) {
	now := topology.Now()
	s.waiter.ForPlan(readplan.WaitForLeader(now, deadline))
	v := s.srv.board.View()
	if _, sampled := memory.LeaderPositionSince(v, now); !sampled {
		return lsn.Position{}, false
	}
	if _, ok := s.srv.leaderEpochIfWritable(v.Leader); !ok {
		return lsn.Position{}, false
	}
	return v.Nodes[v.Leader].Position, true
}
