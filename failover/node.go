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

// What a follower has received may end in the middle of a record, so "all received is replayed"
// may never come true: replay that stands still has come to its end.

// Node is what a look at one node has shown. What could not be seen, for want of
// rights, is left out, and Refused says so.
type Node struct {
	Address string
	Seen    topology.Instant // just before the latest look that was answered began; 0: never
	Failed  string           // why the latest look was not answered; "" if it was

	Answered topology.Instant // when anything answered there last, if only to refuse
	Down     topology.Instant // since when nobody has listened there; 0: somebody may
	Led      topology.Instant // when it was seen leading last
	Ended    topology.Instant // when it was first found not to lead any more; 0: not yet
	Began    topology.Instant // when the present run of the server was seen first

	Host     string // its own address, as it sees the connection to us
	Port     int    // its own, likewise
	Identity Identity
	Runs     []int64 // earlier ones of the same server, as in Identity; the latest last
	System   uint64
	Follower bool
	Timeline uint32           // the newest it has shown
	Received lsn.LSN          // by a follower: the greater of received and replayed; flushed, by a leader
	Replayed lsn.LSN          // by a follower; inserted, by a leader
	Still    topology.Instant // since when Received has been what it is
	Calm     topology.Instant // since when Replayed has been what it is
	Switched lsn.LSN          // of a leader: where its timeline began; 0 if not known
	Asked    bool             // of a leader: it is being asked where that was

	// Of a follower.
	Unread    bool             // it has not come to the end of its own log since it was started
	Quieted   bool             // it was made to receive from nobody
	QuietedIn uint64           // in this epoch
	Alone     topology.Instant // since when it has not been streaming; 0: it streams
	Streaming bool             // its receiver streams
	Receiving bool             // it has a receiver, streaming or not
	Heard     time.Duration    // how old the receiver's last message is; meaningless without Receiving
	Sender    string           // host:port that the receiver is connected to
	Held      bool             // its replay is paused
	Delayed   bool             // its replay is, by recovery_min_apply_delay
	Upstream  string           // host:port of primary_conninfo; "" if it cannot be seen
	Slot      string           // primary_slot_name
	Unused    []string         // physical slots on it that nobody uses and that hold log

	Name    string   // by which its leader knows it, or would: application_name
	Senders []Sender // whom it streams to
	Clock   int64    // what its own clock says, in microseconds

	Awaited string // synchronized_standby_slots (since 17): logical replication waits for these

	Fenced bool   // default_transaction_read_only was set by ALTER SYSTEM
	Names  string // synchronous_standby_names

	// What the agent of Patroni beside it says against its leading, and since when; "" if
	// nothing.
	Denial string
	Denied topology.Instant

	// Refused is what this node would not let itself be done, and why.
	Refused map[Do]string
}

func (n *Node) isReachable() bool { return n.Failed == "" && n.Seen != 0 }

// After is what is known of a node when n is what a look has shown and was is what was
// known before.
func (n Node) After(was *Node) Node {
	same := was.Seen != 0 && was.System == n.System && (was.Identity.Mark == "" || n.Identity.Mark == "" || was.Identity.isSameServer(n.Identity))
	if same {
		if n.Follower {
			n.Timeline = max(n.Timeline, was.Timeline) // without a receiver it may show an older one
		}
		if n.Unread && n.Timeline == was.Timeline {
			n.Received = max(n.Received, was.Received) // which is on its disk
		}
		n.Still, n.Calm, n.Alone = was.Still, was.Calm, was.Alone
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
	n.Answered, n.Led, n.Ended, n.Began, n.Runs = n.Seen, was.Led, was.Ended, n.runFirstSeen(was), n.earlierRuns(was)
	if !n.Follower {
		n.Led, n.Ended = n.Seen, 0
	} else if n.Led != 0 && n.Ended == 0 {
		n.Ended = n.Seen
	}
	return n
}

// Silence is how a look was not answered.
type Silence uint8

// The silences.
const (
	Mute    Silence = iota // nothing came
	Refused                // a server refused, one that starts or stops among them
	Closed                 // there is a host, and nobody listens
)

// Without is what is known of a node when a look at it was not answered.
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

// syncRule is synchronous_standby_names read: so many of these must have each commit
// ("Synchronous Replication" in the manual; the grammar is syncrep_gram.y).
type syncRule struct {
	any   bool // ANY; else FIRST
	count int
	names []string // lower case, as they are compared; "*" for everyone
}

// parseSyncRule reads synchronous_standby_names. ok is false if nobody is synchronous.
func parseSyncRule(text string) (r syncRule, ok bool) {
	text = strings.TrimSpace(text)
	if text == "" {
		return syncRule{}, false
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
			return syncRule{}, false
		}
		r.count = n
		list = strings.TrimSuffix(strings.TrimSpace(text[open+1:]), ")")
	}
	r.names = splitNames(list)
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

// splitNames parts a list of identifiers, some of them quoted. They are compared
// without regard to case (pg_strcasecmp in syncrep.c), so all are made lower case.
func splitNames(list string) []string {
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

// includes reports whether the rule names a standby.
func (r syncRule) includes(name string) bool {
	return slices.Contains(r.names, "*") || slices.Contains(r.names, strings.ToLower(name))
}

// forNewLeader is the rule as the new leader needs it: in its own place stands the old
// leader, which will be its follower. A rule for everyone stays as it is.
func (r syncRule) forNewLeader(own, old string) string {
	names := slices.Clone(r.names)
	if i := slices.Index(names, strings.ToLower(own)); i >= 0 {
		if old = strings.ToLower(old); old != "" && !slices.Contains(names, old) {
			names[i] = old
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
