package failover

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Received WAL may end in the middle of a record, so the replay LSN may never reach the receive
// LSN. Replay that makes no progress is therefore treated as complete.

// Node is the state of one PostgreSQL server as of its latest health check. Fields that the role
// lacks the privileges to read are left empty.
type Node struct {
	Address string
	aliases []string         // the server's other addresses; see dedupNodes
	Seen    topology.Instant // start of the latest successful check; 0 if there was none
	Failed  string           // error of the latest check; "" if it succeeded

	Answered topology.Instant // time of the last response, even a refusal
	Down     topology.Instant // since when the port has been closed; 0 if it may be open
	Led      topology.Instant // when the node was last seen as a leader
	Ended    topology.Instant // for a former leader, when it was first seen to have stopped being the leader; 0 until then
	LedSince topology.Instant // when the node was first seen as the leader of its timeline; 0 on a follower
	Began    topology.Instant // when the server was first seen since its latest start

	Recovered topology.Instant // the first successful check after the latest failed one; 0 if none has failed

	Initialized int64               // when the server last started or recovered from a crash, in Unix microseconds; 0 if unknown
	Restarts    [2]topology.Instant // when the last two restarts or crashes were seen, the latest first; 0 if there was none

	Host     string // the server's own IP address (inet_server_addr)
	Port     int    // the server's own port setting
	Identity Identity
	Runs     []int64 // the server's start times before its restarts (earlier values of Identity.Run), oldest first
	System   uint64
	Follower bool
	Timeline uint32           // the newest timeline seen on the node
	Received lsn.LSN          // follower: the greater of receive and replay LSN; leader: flush LSN
	Replayed lsn.LSN          // follower: replay LSN; leader: insert LSN
	Still    topology.Instant // when the receive LSN (for a leader, the flush LSN) last changed
	Calm     topology.Instant // when the replay LSN (for a leader, the insert LSN) last changed
	Switched lsn.LSN          // leader: the LSN at which its timeline began; 0 if unknown
	Asked    bool             // for a leader: the LSN at which its timeline began is still being queried
	History  lsn.History      // the history of Timeline; without ancestors until it has been read
	Wrote    lsn.LSN          // the highest flush LSN with which the node was seen to lead Timeline
	WroteIn  int64            // the Identity.Run in which it was last seen to lead Timeline
	// Checkpoint is the result of servers.CheckpointQuery when the connection was opened; 0 if unknown.
	Checkpoint lsn.LSN
	// Regressed is set on a leader that has been seen with less WAL than Wrote. Its LSNs then stand
	// for other WAL than its followers' do, even after it has restarted as a follower.
	Regressed bool
	WasAhead  bool // see topology.Node.WasAhead
	diverged  bool // the follower receives a newer timeline than Timeline, but cannot replay it
	Followed  bool // a configured node has followed it as the leader of Timeline

	firstLed    topology.Instant // when the node was first seen as a leader, of any timeline
	hadFollower bool             // like Followed, but it outlasts a restart as a follower until the node streams
	ledHistory  lsn.History      // History when the node last led Timeline

	commits     lsn.LSN          // leader: covers every commit, also those of direct clients; 0 if unknown
	commitsSeen topology.Instant // when the sample that found it began

	Archived       string        // the last file that the node has archived; "" if unknown
	archiveFailure string        // the file that it has failed to archive since; "" if there is none
	archives       bool          // archive_mode is not off
	restores       bool          // restore_command is set
	LogicalSlots   []LogicalSlot // the valid, permanent logical replication slots
	usableSlots    []string      // see usableSlotsQuery

	// The following fields apply to followers.
	Unread        bool             // the follower has not reached the end of its local WAL since it started
	Quieted       bool             // a proxy has stopped the follower's WAL receiver by changing primary_conninfo
	QuietedIn     uint64           // the epoch in which the follower's WAL receiver was stopped
	Alone         topology.Instant // when the follower stopped streaming; 0 while it streams
	lastStreaming topology.Instant // the latest check at which it streamed
	Streaming     bool             // the follower's WAL receiver is streaming
	Receiving     bool             // the follower's WAL receiver is connected, whether or not it streams
	Heard         time.Duration    // age of the WAL receiver's last message; valid only while the receiver is connected
	Sender        string           // host:port that the WAL receiver is connected to
	senderSince   topology.Instant // when it was first seen to stream over that connection
	streamed      lsn.LSN          // the WAL receiver's written_lsn; Received stands still while padding arrives, or a segment is sent again
	streamedAt    topology.Instant // when that last changed
	Held          bool             // replay is paused
	Conflicted    bool             // replay waits for a transaction on the follower
	Restoring     bool             // replay waits for restore_command
	restoreTime   time.Duration    // how long it has done so since lastProgress
	insideRecord  bool             // replay waits for the rest of a record that no leader has; see markSplitRecords
	Delayed       bool             // recovery_min_apply_delay is set
	Upstream      string           // host:port in primary_conninfo; "" if unknown
	upstreamSince uint32           // the node's timeline when it was first seen with that Upstream
	Slot          string           // primary_slot_name
	Unused        []string         // inactive physical slots on the node that retain WAL

	CatchUpFrom string           // the follower from which a failover has made this one stream; "" if there is none
	Stalled     topology.Instant // since when the follower has had WAL to replay and has replayed none; otherwise 0

	HasTarget       bool             // a recovery target is set, at which a promotion would end the replay
	fixedTimeline   bool             // recovery_target_timeline is not latest
	invalidConninfo bool             // primary_conninfo has a syntax error
	Woken           topology.Instant // when the step WakeFollower last ran on the node
	TimedOut        topology.Instant // when a step last timed out on the follower
	ReceiverTimeout time.Duration    // wal_receiver_timeout

	Name    string   // the application_name that the node uses as a standby
	Senders []Sender // the node's WAL sender connections
	Clock   int64    // the server's clock, in Unix microseconds

	Awaited string // synchronized_standby_slots (PostgreSQL 17): slots that logical replication waits for

	limits standbyLimits

	Fenced bool   // default_transaction_read_only was set by ALTER SYSTEM
	Names  string // synchronous_standby_names

	namesPending bool             // commits may still ignore Names; see sync_pending.go
	namesSince   topology.Instant // the first health check with namesPending

	// Denial holds the response of the node's Patroni agent if the agent says that the node is not
	// the primary, and is "" otherwise. The field Denied holds the time at which the agent first
	// said so.
	Denial string
	Denied topology.Instant

	hasPatroniLock bool // the Patroni agent's latest response says that the node has the leader lock

	NoFailover bool // the node has the Patroni tag nofailover
	Priority   int  // a candidate with a higher value is preferred; see also NeverPromote

	// Patroni is set if Patroni is configured for the node, or appears to have started its server.
	Patroni bool

	// Agent is set while "lsnproxy agent" runs on the node's host, and will rejoin the server if
	// that becomes necessary.
	Agent        bool
	AgentProblem string // what is wrong with the agent, or what it fails to do

	Guarded       bool             // the agent last reported that the server is a leader that would restart as a follower
	WasRival      bool             // the agent last reported that the server has accepted writes beside the leader
	InRecovery    bool             // the agent reports that the server runs as a follower
	demoted       bool             // its agent has reported agentproto.Request.Demoted since the server last led
	stuckOnLock   bool             // see agentproto.Request.StuckOnLock
	awaitsWAL     topology.Instant // since when its agent has reported agentproto.Request.AwaitsWAL; 0 if it does not
	stuckAt       topology.Instant // when its agent last asked to resume the server while that was stuck as a follower
	CanShutDown   bool             // the agent can shut the server down for a switchover
	ForeignWAL    bool             // the agent reports that the archive has WAL that the leader did not write
	agentHeardAt  topology.Instant // when the agent's latest request arrived
	ShutDownLSN   lsn.LSN          // the start of the server's shutdown checkpoint, after such a shutdown
	wouldResume   uint32           // the timeline whose leader the agent would start the server as, or 0
	agentLed      leadership       // the agent's latest report that the server leads, even if it is suspended
	stopOrderedAt topology.Instant // when the agent was last told to stop the server, because another one leads
	untouched     bool             // see agentproto.Request.Untouched
	Resumed       topology.Instant // when the agent was told to start the server as the leader again; 0 if it was not
	lastResumed   topology.Instant // like Resumed, but it stays when the server leads again

	noCheckpointOn     *uint32 // see agentproto.Request.NoCheckpointOn; nil without a recent report
	checkpointTimeline uint32  // the timeline of the latest checkpoint or restartpoint

	// Dead is set while an operator has declared the server dead. Such a server is never promoted,
	// adopted as the leader or waited for.
	Dead bool

	// Refused holds the actions that recently failed on this node, each with its error message.
	Refused map[Do]string
	hook    fallbackHookState
}

// isReachable reports whether the latest health check succeeded.
func (n *Node) isReachable() bool { return n.Failed == "" && n.Seen != 0 }

// awaitsFirstHealthCheck reports whether no health check has succeeded or failed yet.
func (n *Node) awaitsFirstHealthCheck() bool { return n.Seen == 0 && n.Failed == "" }

// isAwaitingWAL reports whether the server accepts no connections until it streams from a leader.
func (n *Node) isAwaitingWAL() bool { return n.awaitsWAL != 0 && !n.isReachable() }

// isReplayHeld reports whether replay stands still for a reason that is no fault of the follower. It then
// ignores a new primary_conninfo, and does not reconnect its WAL receiver.
func (n *Node) isReplayHeld() bool { return n.isReplayHeldOnPurpose() || n.Conflicted }

// isReplayHeldOnPurpose reports whether replay is paused or delayed.
func (n *Node) isReplayHeldOnPurpose() bool { return n.Held || n.Delayed }

// lastProgress returns when a follower that does not stream last started, streamed, received or replayed.
func (n *Node) lastProgress() topology.Instant { return max(n.Began, n.Alone, n.Still, n.Calm) }

// After merges n, the result of a successful health check, with the node's previous state, and
// returns the new state.
func (n Node) After(was *Node) Node {
	same := was.Seen != 0 && was.System == n.System && (was.Identity.Mark == "" || n.Identity.Mark == "" || was.Identity.isSameServer(n.Identity))
	if same {
		if n.Follower && !n.Streaming && !n.diverged {
			n.Timeline = max(n.Timeline, was.Timeline) // without a WAL receiver, a follower may report an older timeline
		}
		if n.Unread && n.Timeline == was.Timeline {
			n.Received = max(n.Received, was.Received) // the WAL received before the restart is still on disk
		}
		n.Still, n.Calm, n.Alone = was.Still, was.Calm, was.Alone
	}
	if n.upstreamSince = n.Timeline; same && n.Upstream == was.Upstream {
		n.upstreamSince = was.upstreamSince
	}
	if n.senderSince = n.Seen; was.Streaming && n.Sender == was.Sender {
		n.senderSince = was.senderSince
	}
	if n.streamedAt = n.Seen; n.streamed == was.streamed {
		n.streamedAt = was.streamedAt
	}
	if n.lastStreaming = was.lastStreaming; n.Streaming {
		n.lastStreaming = n.Seen
	}
	if n.Still == 0 || n.Received != was.Received {
		n.Still = n.Seen
	}
	if n.Calm == 0 || n.Replayed != was.Replayed || was.Held && !n.Held {
		n.Calm = n.Seen
	}
	switch {
	case n.Streaming || !n.Follower:
		n.Alone = 0
	case n.Alone == 0:
		n.Alone = n.Seen
	}
	n.Answered, n.Led, n.Ended, n.Began, n.Runs = n.Seen, was.Led, was.Ended, n.firstSeenSinceRestart(was), n.earlierStartTimes(was)
	if n.lastProgress() == was.lastProgress() {
		if n.restoreTime = was.restoreTime; n.Restoring {
			n.restoreTime += n.Seen.Since(was.Seen)
		}
	}
	n.updateHealthSigns(was)
	n.updateLeadership(was)
	if n.Recovered = was.Recovered; was.Failed != "" {
		n.Recovered = n.Seen
	}
	if !n.Follower {
		n.Led, n.Ended = n.Seen, 0
	} else if n.Led != 0 && n.Ended == 0 {
		n.Ended = n.Seen
	}
	return n
}

// updateLeadership carries over what is known about the node as the leader of its timeline.
func (n *Node) updateLeadership(was *Node) {
	if n.firstLed = was.firstLed; n.firstLed == 0 && !n.Follower {
		n.firstLed = n.Seen
	}
	if was.System == n.System && was.Timeline == n.Timeline {
		n.Wrote, n.WroteIn, n.LedSince, n.Regressed, n.Followed = was.Wrote, was.WroteIn, was.LedSince, was.Regressed, was.Followed
		n.hadFollower = was.hadFollower || was.Followed
		if n.ledHistory = was.ledHistory; !was.Follower && was.History.Known() {
			n.ledHistory = was.History
		}
	}
	if n.Follower {
		n.LedSince, n.Followed = 0, false
		if n.Streaming && was.Streaming && n.Replayed > was.Replayed { // it has been rewound or rebuilt
			n.Wrote, n.Regressed, n.hadFollower = 0, false, false
		}
		return
	}
	n.Regressed = n.Regressed || n.hasLostWAL(n.Wrote, n.WroteIn)
	n.Wrote, n.WroteIn, n.LedSince = max(n.Wrote, n.Received), n.Identity.Run, cmp.Or(n.LedSince, n.Seen)
}

// hasLostWAL reports whether a leader lacks WAL that it had flushed in the given Identity.Run. After a
// restart, only the checkpoint with which it began shows that, because it may have written more since.
func (n *Node) hasLostWAL(flushed lsn.LSN, run int64) bool {
	if n.Identity.Run == run {
		return n.Received < flushed
	}
	return cmp.Or(n.Checkpoint, n.Received) < flushed
}

// hasFollowerAmong reports whether one of the nodes streams this leader's timeline without being ahead of it.
func (n *Node) hasFollowerAmong(nodes []Node) bool {
	return !n.Follower && slices.ContainsFunc(nodes, func(o Node) bool {
		return o.isReachable() && o.Streaming && o.System == n.System && o.Timeline == n.Timeline && o.Received <= n.Received
	})
}

// Silence is the way in which a health check failed.
type Silence uint8

// The ways in which a health check can fail.
const (
	Mute    Silence = iota // no response
	Refused                // the server refused the connection, perhaps while starting or stopping
	Closed                 // the host is up, but the port is closed
)

// Without returns the node's new state after a failed health check, given the time, the kind of
// failure and the error message.
func (n Node) Without(now topology.Instant, how Silence, why string) Node {
	n.Failed, n.Streaming, n.Receiving = why, false, false
	switch how {
	case Refused:
		n.Answered, n.Down = now, 0
	case Closed:
		n.Down = cmp.Or(n.Down, now)
		if n.Led != 0 {
			n.Ended = cmp.Or(n.Ended, now)
		}
	default:
		n.Down = 0
	}
	return n
}

// syncStandbyConfig is a parsed synchronous_standby_names. Each commit must be confirmed by a certain number
// (the field count) of the named standbys. See "Synchronous Replication" in the manual; the grammar
// is syncrep_gram.y.
type syncStandbyConfig struct {
	any   bool // true for ANY, false for FIRST
	count int
	names []string // in lower case; "*" matches every standby
}

// parseSyncStandbyNames parses synchronous_standby_names. ok is false if the text is empty or invalid.
func parseSyncStandbyNames(text string) (r syncStandbyConfig, ok bool) {
	text = strings.TrimSpace(text)
	if text == "" {
		return syncStandbyConfig{}, false
	}
	r.count = 1
	list := text
	if open := indexUnquotedParen(text); open >= 0 {
		words := strings.Fields(text[:open])
		number := ""
		switch {
		case len(words) == 2:
			r.any = strings.EqualFold(words[0], "any")
			number = words[1]
		case len(words) == 1:
			number = words[0]
		}
		n, err := strconv.Atoi(number)
		if err != nil || n < 1 {
			return syncStandbyConfig{}, false
		}
		r.count = n
		list = strings.TrimSuffix(strings.TrimSpace(text[open+1:]), ")")
	}
	r.names = splitIdentifierList(list)
	return r, len(r.names) > 0
}

func indexUnquotedParen(text string) int {
	quoted := false
	for i := range len(text) {
		switch {
		case text[i] == '"':
			quoted = !quoted
		case text[i] == '(' && !quoted:
			return i
		}
	}
	return -1
}

// splitIdentifierList splits a list of optionally quoted identifiers. It converts them to lower case,
// because PostgreSQL compares them case-insensitively (pg_strcasecmp in syncrep.c).
func splitIdentifierList(list string) []string {
	var names []string
	for list != "" {
		list = strings.TrimLeft(list, ", \t\n")
		name := ""
		if quoted, ok := strings.CutPrefix(list, `"`); ok {
			for {
				part, rest, _ := strings.Cut(quoted, `"`)
				name, list = name+part, rest
				if quoted, ok = strings.CutPrefix(rest, `"`); !ok {
					break
				}
				name += `"`
			}
		} else {
			end := strings.IndexAny(list+",", ", \t\n")
			name, list = list[:end], list[end:]
		}
		if name != "" {
			names = append(names, strings.ToLower(name))
		}
	}
	return names
}

// matchesStandbyName reports whether the rule matches the standby name.
func (r syncStandbyConfig) matchesStandbyName(name string) bool {
	return slices.Contains(r.names, "*") || slices.Contains(r.names, strings.ToLower(name))
}

// formatForNewLeader returns the synchronous_standby_names for a newly promoted leader. It replaces the
// new leader's own name with the name of the old leader, because the old leader will become a
// follower. A "*" is kept.
func (r syncStandbyConfig) formatForNewLeader(newLeaderName, oldLeaderName string) string {
	names := slices.Clone(r.names)
	if i := slices.Index(names, strings.ToLower(newLeaderName)); i >= 0 {
		if oldLeaderName = strings.ToLower(oldLeaderName); oldLeaderName != "" && !slices.Contains(names, oldLeaderName) {
			names[i] = oldLeaderName
		} else {
			names = slices.Delete(names, i, i+1)
		}
	}
	if len(names) == 0 {
		return "*"
	}
	how := "FIRST"
	if r.any {
		how = "ANY"
	}
	for i, n := range names {
		if n != "*" {
			names[i] = `"` + strings.ReplaceAll(n, `"`, `""`) + `"`
		}
	}
	return how + " " + strconv.Itoa(min(r.count, len(names))) + " (" + strings.Join(names, ", ") + ")"
}
