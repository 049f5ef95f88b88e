package session

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/stats"
	"github.com/lsnproxy/lsnproxy/route"
)

// The statistics that a Server returns.
type (
	// Traffic holds the statistics of one database.
	Traffic = stats.Traffic
	// Durations is a histogram of durations.
	Durations = stats.Durations
	// Advice holds the results of dry-run mode for one kind of statement in one database.
	Advice = stats.Advice
	// Reads is the number of reads for one node, consistency level and routing reason.
	Reads = stats.Reads
	// Fallbacks is the number of reads that no follower could serve, for one fallback action and reason.
	Fallbacks = stats.Fallbacks
	// NotReads is the number of statements that ran on the leader because they are not provably reads, for one reason.
	NotReads = stats.NotReads
)

// WaitBounds are the inclusive upper bounds of the buckets of a [Durations] histogram.
var WaitBounds = stats.WaitBounds

// countStatements adds a batch's statements to the statistics, if the batch did not go through read
// routing.
func (s *session) countStatements(b *request.Batch, why placement.Why) {
	counts := &s.loopState.counts
	counts.Nodes[s.held.Conn.Node].Reads[s.policy.Current.Level][why] += b.NumReads + b.NumLeaderReads
	if s.held.OnLeader && s.req.HasBind && b.Class.Kind == route.Write {
		counts.NonReads[b.Class.Reason]++
	}
}

// sumLoopCounts returns the sum of the counters of all event loops. It waits for every event loop,
// so it must not be called from an event loop.
func (s *Server) sumLoopCounts() stats.Loop {
	all := stats.NewLoop(maxNodes)
	for _, ls := range s.loops {
		if !ls.loop.Call(func() { all.Add(&ls.counts) }) { // the loop has stopped, so its counters can be read directly
			all.Add(&ls.counts)
		}
	}
	all.Nodes = all.Nodes[:len(s.board.View().Nodes)]
	return all
}

// fillStat sets the fields of st that come from the event loops' counters.
func fillStat(st *Stat, c *stats.Loop) {
	st.ReadsBy, st.Reads, st.Writes = c.ReadsByReason()
	st.Fallbacks, st.StaleAllowed = c.FallbacksByReason()
	st.Replays = make(map[string]uint64)
	for _, code := range relay.FollowerRefusalCodes {
		st.Replays[code] = c.Replays[code]
	}
	st.Shortcuts = c.ShortcutReads
	st.Waits, st.WaitTimes = c.FollowerWaits.Count(), c.FollowerWaits.By[:]
	st.Waited, st.WaitsSpent, st.Probes = c.FollowerWaits.Total, c.FollowerWaitTimeouts, c.CommitLSNQueries
}
