package admin

import (
	"fmt"
	"time"
)

// CommitProblem describes a leader that answers health checks, but commits slowly or not at all.
type CommitProblem struct {
	Node    string  `json:"node"`
	Cause   string  `json:"cause"`   // "standbys", "replay", "wal_flush", "read_only", "crashes" or "slow"
	Blocked bool    `json:"blocked"` // commits have stopped; false if they are only slow
	Seconds float64 `json:"seconds"` // how long the problem has been observed
	Why     string  `json:"why"`
	Remedy  string  `json:"remedy"`
}

// listCommitProblems returns a Verdict if the leader cannot commit.
func (f *healthReportInputs) listCommitProblems() []Verdict {
	c := f.status.Commits
	if c == nil || !c.Blocked {
		return nil
	}
	return []Verdict{{
		State: verdictBad, Reason: reasonCannotCommit, Title: "Writes are unavailable: the leader cannot commit",
		Why: c.Node + " cannot commit: " + c.Why + ".", Remedy: toSentence(c.Remedy),
	}}
}

// listSlowCommitWarnings returns a warning if commits wait long but make progress.
func (f *healthReportInputs) listSlowCommitWarnings() []Concern {
	if c := f.status.Commits; c != nil && !c.Blocked {
		return []Concern{{Node: c.Node, Why: "is slow: " + c.Why, Remedy: c.Remedy}}
	}
	return nil
}

// stuckPoolWait is the wait for a connection after which a pool counts as stuck rather than busy.
const stuckPoolWait = 5 * time.Second

// explainStuckLeaderPools returns a reason if every pool on the leader that is in use is stuck, and ""
// otherwise. One stuck pool among others does not count, because a load balancer would then also turn
// away the clients of other users and databases.
func (f *healthReportInputs) explainStuckLeaderPools() (why string) {
	leader := f.leaderAddress()
	for i := range f.Pools {
		switch p := &f.Pools[i]; {
		case p.Node != leader || p.Open == 0 && p.Waiting == 0:
		case p.OldestWait < stuckPoolWait || p.OnlyFallbacksWait:
			return ""
		default:
			why = fmt.Sprintf("%s: %s %s", reasonPoolExhausted, leader, describePoolWait(p))
		}
	}
	return why
}
