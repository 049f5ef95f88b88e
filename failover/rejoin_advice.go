package failover

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
)

// PatroniRejoinAdvice is the advice for a diverged server that Patroni manages. Another tool must not
// change its data directory.
const PatroniRejoinAdvice = "Patroni makes it a follower; if that does not happen, see patronictl list, and run patronictl reinit"

// adviseOnRejoin says how a diverged node becomes a follower of the given leader.
func (in *Input) adviseOnRejoin(n *Node, leader string) string {
	switch {
	case in.isManagedByPatroni():
		return PatroniRejoinAdvice
	case n.awaitsManualRejoin():
	case n.Agent && in.Mode == Promote && in.Maintenance:
		return "its agent will rejoin it after the maintenance window; until then, " + RejoinCommand(n.Address, leader)
	case n.Agent && in.Mode == Promote:
		return "its agent will rejoin it; if that does not happen, check the agent's log"
	}
	return RejoinCommand(n.Address, leader)
}

// adviseOnUnreachableNode says how a node that does not answer becomes a follower of the given leader.
func (in *Input) adviseOnUnreachableNode(n *Node, leader string) string {
	switch caution := in.adviseAgainstPlainStart(n); {
	case in.isManagedByPatroni():
		return "check its host and patronictl list; Patroni starts the server and makes it a follower"
	case in.Mode == Promote && in.hasLedSinceLeader(n):
		return "someone has promoted it, and it may have commits that no other server has; " + seePromotionRecipe
	case in.wasRival(n):
		return "it has accepted writes beside the leader, so start it as a follower only after a rejoin; " + RejoinCommand(n.Address, leader)
	case n.isStartingOrStopping() && n.Agent:
		return `it is starting or stopping; if that lasts, read its log, and see "Many subtransactions" in docs/agent.md`
	case caution != "":
		return caution
	case n.Agent && in.Mode == Promote && in.Maintenance:
		return "its agent will start the server after the maintenance window"
	case n.Agent && in.Mode == Promote:
		return "its agent will start the server and rejoin it; if that does not happen, check the agent's log"
	}
	return "start the server; if it does not stream afterwards, " + RejoinCommand(n.Address, leader)
}

// adviseAgainstPlainStart says how to bring back an unreachable server that a start could damage, and returns "" for any
// other. After a crash, a server can follow a new leader with files that only the WAL that was given up explains.
func (in *Input) adviseAgainstPlainStart(n *Node) string {
	missed := n.Address + ", which may have missed a leader change"
	switch hasAgent := n.Agent && in.Mode == Promote; {
	case hasAgent && n.AgentProblem != "" && n.Down != 0: // it may have refused the start
		return "read what the agent of " + n.Address + " reports before you start that server"
	case max(n.Timeline, 1) >= in.Decree.Timeline || in.isManagedByPatroni():
		return ""
	case hasAgent && in.Maintenance:
		return "run lsnproxy maintenance off, so that its agent checks and starts " + missed
	case hasAgent:
		return "let its agent check and start " + missed + "; if that does not happen, check the agent's log"
	case in.Decree.Leader != "" && in.Decree.Change == nil:
		return "if it has an agent, let that start " + missed + "; otherwise, " + RejoinCommand(n.Address, in.Decree.Leader)
	}
	return "start " + missed + `, through its agent if it has one: see "Files that a crash leaves behind" in docs/rejoin.md`
}

// adviseOnSeveralLeaders says how to get back to one leader.
func (in *Input) adviseOnSeveralLeaders() string {
	if in.isManagedByPatroni() {
		return "run patronictl list to see which server Patroni has chosen, and make the others its replicas, with patronictl reinit if necessary"
	}
	return "stop all but the intended leader, and run lsnproxy rejoin on the hosts of the stopped servers"
}

func (in *Input) isManagedByPatroni() bool {
	return in.Mode == Observe && slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.Patroni })
}

// isStartedByPatroni reports whether the server appears to have been started by Patroni, which passes
// these settings on the command line. The result affects only advice, so an error counts as no.
func isStartedByPatroni(ctx context.Context, conn *pgx.Conn) (yes bool) {
	err := conn.QueryRow(ctx, `SELECT count(*) = 3 FROM pg_settings
 WHERE name IN ('cluster_name', 'track_commit_timestamp', 'max_prepared_transactions') AND source = 'command line'`).Scan(&yes)
	return err == nil && yes
}
