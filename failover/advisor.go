package failover

import (
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// planObserveModeStep checks the leader when failover.mode is observe, that is, when another tool
// does the promotions. If the leader is unreachable, it returns a blocked Step, which waits for
// that tool to promote a node.
func (in *Input) planObserveModeStep() Step {
	own := in.Sights[0]
	if !in.isLeaderUnreachable() || in.Maintenance {
		if s, stalled := in.detectStalledLeader(); stalled {
			return s
		}
		return Step{Phase: Steady}
	}
	why := fmt.Sprintf("%s is unreachable from %d of %d proxies, and failover.mode is observe: another tool must promote a follower", own.Leader, in.countVotersUnableToReachLeader(own.Leader), in.Voters)
	return Step{Phase: Unled, Blocked: true, Node: own.Leader, Why: why}
}

// isIdle reports whether the planned action is only to wait, in a phase that needs no fast polling.
func (s *Step) isIdle() bool {
	return s.Do == Wait && (s.Phase == Steady || s.Phase == Maintained || s.Phase == Stalled || s.Phase == Postponed || s.Phase == Unled)
}

// advisor predicts what a failover would do if the leader were lost now, and computes warnings
// about nodes. Only the Runner's main goroutine uses it.
type advisor struct {
	Forecast
	Concerns []Concern

	epoch       uint64
	leaderLSN   lsn.LSN          // the leader's flush LSN, which the followers are compared with
	leaderLSNAt topology.Instant // when leaderLSN was taken; 0 if it is not valid
	problems    map[string]*problem
}

// problem tracks how long a warning has lasted, so that brief ones, such as a restart, are not
// logged.
type problem struct {
	since    topology.Instant
	logged   bool
	resolved bool
}

// updateForecastAndWarnings recomputes the warnings. It also recomputes the failover forecast, once every reachable
// follower has been checked since the leader's LSN was recorded.
func (o *advisor) updateForecastAndWarnings(in *Input, checkInterval time.Duration) {
	if o.epoch != in.Decree.Epoch {
		*o = advisor{epoch: in.Decree.Epoch}
	}
	o.Concerns = in.findWarnings()
	leader := in.nodeAt(in.Decree.Leader)
	if leader == nil || in.Decree.Change != nil || !leader.isReachable() {
		o.leaderLSNAt = 0 // keep the last forecast
		return
	}
	if o.leaderLSNAt != 0 {
		for i := range in.Nodes {
			if n := &in.Nodes[i]; n != leader && n.isReachable() && n.Seen < o.leaderLSNAt+topology.Instant(checkInterval/2) {
				return
			}
		}
		o.Forecast = in.forecastFailover(o.leaderLSN)
	}
	o.leaderLSN, o.leaderLSNAt = leader.Received, in.Now
}

// logPersistentProblems logs each problem that has lasted for three times the failover timeout,
// together with its remedy. A problem is logged only once.
func (o *advisor) logPersistentProblems(in *Input, log func(text string, args ...any)) {
	if in.Maintenance || in.Decree.Leader == "" {
		return
	}
	if o.problems == nil {
		o.problems = make(map[string]*problem)
	}
	for _, c := range o.problems {
		c.resolved = true
	}
	check := func(key, text string, args ...any) {
		c := o.problems[key]
		if c == nil {
			c = &problem{since: in.Now}
			o.problems[key] = c
		}
		c.resolved = false
		if !c.logged && in.Now.Since(c.since) >= 3*in.Timeout {
			c.logged = true
			log(text, args...)
		}
	}
	if o.Blocked {
		check("forecast "+o.Remedy, "if the leader were lost now, no follower could be promoted", "leader", in.Decree.Leader, "why", o.Why, "remedy", o.Remedy)
	}
	for _, c := range o.Concerns {
		check(c.Node+c.Remedy, "a node needs attention", "node", c.Node, "why", c.Why, "remedy", c.Remedy)
	}
	for key, c := range o.problems {
		if c.resolved {
			delete(o.problems, key)
		}
	}
}

// inMaintenance reports whether a maintenance window is open.
func inMaintenance(s *election.State) bool { return s.Maintenance.On(time.Now()) }

// logMaintenanceChange logs the start and the end of a maintenance window.
func (r *Runner) logMaintenanceChange(on bool, until time.Time) {
	switch {
	case on && !r.wasInMaintenance:
		r.o.Log.Info("maintenance window started; an unreachable leader will not be replaced", "until", until.Format(time.DateTime))
	case !on && r.wasInMaintenance:
		r.o.Log.Info("maintenance window ended")
	}
	r.wasInMaintenance = on
}
