package failover

import (
	"fmt"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// An operator may restore the target from a backup after it was chosen, and its promotion ends early at WAL
// that is missing or damaged. If it then became the leader, clients would miss commits that the other servers have.

// minWALPageSize divides every wal_block_size.
const minWALPageSize = 1024

// isRecordEnd reports whether a flush or receive LSN is known not to be inside a record. PostgreSQL splits a
// record only at a page boundary.
func isRecordEnd(flushed lsn.LSN) bool { return flushed%minWALPageSize != 0 }

// findCompleteWAL returns the end of the last record that a follower is known to have received. Neither a replay LSN
// nor a token is ever inside one.
func (in *Input) findCompleteWAL(follower *Node) lsn.LSN {
	if isRecordEnd(follower.Received) {
		return follower.Received
	}
	end := follower.Replayed
	if acked := in.highestAckedCommitLSN(in.Decree.Change.Timeline); acked <= follower.Received {
		end = max(end, acked)
	}
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.hasUsableWAL(n) && n.Replayed <= follower.Received {
			end = max(end, n.Replayed)
		}
	}
	return end
}

// isTargetBehind reports whether the target has restarted or been promoted, and lacks WAL that it had when it was chosen.
func (c *Change) isTargetBehind(target *Node) bool {
	switch {
	case c.TargetRestored:
		return true
	case target.Follower && target.Identity.Run == c.Run || c.Complete == 0:
		return false
	case target.Timeline > c.Timeline && target.History.Known():
		return !target.History.Contains(lsn.Position{Timeline: c.Timeline, LSN: c.Complete})
	}
	return target.Replayed < c.Complete
}

// planForRestoredTarget waits for a target that is behind. After a mere crash, its replay gets there again.
// If it accepts writes, its own WAL would soon hide that, so the finding is stored.
func (in *Input) planForRestoredTarget(target *Node) Step {
	c := *in.Decree.Change
	why := fmt.Sprintf("%s lacks WAL up to %v that it had when it was chosen, as after a restore or with damaged WAL", target.Address, c.Complete)
	if c.mayDelayHideWAL(target) {
		why = fmt.Sprintf("%s has restarted, and its apply delay hides whether it still has the WAL up to %v", target.Address, c.Complete)
	}
	if !target.Follower && !c.TargetRestored {
		c.TargetRestored = true
		return in.newLeaderRecordStep(Promotion, "", in.Decree.Timeline, &c, "%s", why)
	}
	return Step{Phase: Promotion, Node: target.Address, Blocked: c.TargetRestored || in.Now.Since(target.Calm) >= in.Timeout, Why: why}
}

// mayDelayHideWAL reports whether a target that is behind may merely have crashed. Promoting it to find out
// could put a wrong timeline into the archive, which the other followers would take.
func (c *Change) mayDelayHideWAL(target *Node) bool {
	return target.Follower && target.Delayed && target.Timeline == c.Timeline && !c.TargetRestored
}

func (c *Change) adviseOnRestoredTarget(target *Node) string {
	advice := fmt.Sprintf("stop %s and run lsnproxy server dead %[1]s; rebuild it before you revive it", target.Address)
	if c.mayDelayHideWAL(target) {
		return "set recovery_min_apply_delay to 0 on " + target.Address + " and reload it; if it was restored from a backup, " + advice
	}
	if target.Timeline > c.Timeline { // the next target would restore that timeline, and lose the same WAL
		return fmt.Sprintf("stop %s, %s, and then run lsnproxy server dead %[1]s; rebuild it before you revive it", target.Address, adviseOnRemovingTimeline(target.Timeline))
	}
	return advice
}

// adviseOnRemovingTimeline is for a server's abandoned timeline. Its segments would meet those of the next timeline with that
// number, and a follower that has read its history keeps it as the recovery target until a restart.
func adviseOnRemovingTimeline(timeline uint32) string {
	return fmt.Sprintf("remove the files %08X* from the WAL archive and from the other servers' pg_wal, restart the other followers one at a time", timeline)
}
