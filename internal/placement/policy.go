package placement

import (
	"fmt"
	"strings"
	"time"
)

// Level is the consistency level of a read. The zero Level is LevelSession.
type Level uint8

// The consistency levels.
const (
	LevelSession  Level = iota // the read sees everything that its session has written or read
	LevelLeader                // the read runs on the leader
	LevelStrong                // the read sees every commit that was acknowledged to any client before it arrived
	LevelService               // like LevelSession, plus every commit acknowledged through this proxy
	LevelBounded               // the read may be stale up to a limit of time or WAL bytes
	LevelEventual              // the read may be arbitrarily stale
	LevelAuto                  // like LevelSession, plus every commit acknowledged through any proxy
)

// LevelCount is the number of levels.
const LevelCount = 7

var levelNames = [LevelCount]string{"session", "leader", "strong", "service", "bounded", "eventual", "auto"}

func (l Level) String() string { return levelNames[l] }

// strictness ranks the consistency levels from weakest to strongest. Each level gives the
// guarantees of all lower levels, except that "session", "service" and "auto" do not guarantee the
// staleness limit of "bounded".
var strictness = [LevelCount]int{
	LevelEventual: 0, LevelBounded: 1, LevelSession: 2, LevelService: 3, LevelAuto: 4, LevelStrong: 5, LevelLeader: 6,
}

// CombineLevels returns the weakest level that gives the guarantees of both a and b.
func CombineLevels(a, b Level) Level {
	if strictness[a] < strictness[b] {
		a, b = b, a
	}
	if b == LevelBounded && (a == LevelSession || a == LevelService || a == LevelAuto) {
		return LevelStrong
	}
	return a
}

// ParseLevel parses the name of a level, ignoring case.
func ParseLevel(s string) (Level, error) {
	n, err := parseEnum(s, levelNames[:])
	return Level(n), err
}

// UnmarshalText implements encoding.TextUnmarshaler with ParseLevel.
func (l *Level) UnmarshalText(text []byte) (err error) {
	*l, err = ParseLevel(string(text))
	return err
}

// Fallback says what happens to a read that no follower can serve. The zero value sends the read to
// the leader.
type Fallback uint8

// The fallbacks.
const (
	FallbackLeader Fallback = iota // the read runs on the leader
	FallbackError                  // the read fails with an error
	FallbackStale                  // the read runs on a follower, however stale
)

// FallbackCount is the number of fallbacks.
const FallbackCount = 3

var fallbackNames = [FallbackCount]string{"leader", "error", "stale"}

func (f Fallback) String() string { return fallbackNames[f] }

// ParseFallback parses the name of a fallback, ignoring case.
func ParseFallback(s string) (Fallback, error) {
	n, err := parseEnum(s, fallbackNames[:])
	return Fallback(n), err
}

// UnmarshalText implements encoding.TextUnmarshaler with ParseFallback.
func (f *Fallback) UnmarshalText(text []byte) (err error) {
	*f, err = ParseFallback(string(text))
	return err
}

// Delivery says when the session token is reported to the client. The zero value reports it in the
// response to each write.
type Delivery uint8

// The modes of token reporting.
const (
	DeliverInline Delivery = iota // in the response to a write, before ReadyForQuery
	DeliverLazy                   // in the response to the first read that needed the token
	DeliverOff                    // only when the client queries the token
)

var deliveryNames = []string{"inline", "lazy", "off"}

func (d Delivery) String() string { return deliveryNames[d] }

// ParseDelivery parses the name of a token reporting mode, ignoring case.
func ParseDelivery(s string) (Delivery, error) {
	n, err := parseEnum(s, deliveryNames)
	return Delivery(n), err
}

// UnmarshalText implements encoding.TextUnmarshaler with ParseDelivery.
func (d *Delivery) UnmarshalText(text []byte) (err error) {
	*d, err = ParseDelivery(string(text))
	return err
}

// LostWrite says how a client is told that a failover may have lost its writes. The zero LostWrite
// is LostError.
type LostWrite uint8

// The ways to report a lost write.
const (
	LostError  LostWrite = iota // the next statement fails, once
	LostNotice                  // the client gets a notice, and the statement runs
)

var lostNames = []string{"error", "notice"}

func (l LostWrite) String() string { return lostNames[l] }

// ParseLostWrite parses "error" or "notice", ignoring case.
func ParseLostWrite(s string) (LostWrite, error) {
	n, err := parseEnum(s, lostNames)
	return LostWrite(n), err
}

// UnmarshalText implements encoding.TextUnmarshaler with ParseLostWrite.
func (l *LostWrite) UnmarshalText(text []byte) (err error) {
	*l, err = ParseLostWrite(string(text))
	return err
}

func parseEnum(s string, names []string) (int, error) {
	for i, name := range names {
		if strings.EqualFold(s, name) {
			return i, nil
		}
	}
	last := len(names) - 1
	return 0, fmt.Errorf("must be %s or %s", strings.Join(names[:last], ", "), names[last])
}

// Policy is a session's read policy: the consistency level, how long reads wait for a follower, the
// fallbacks, and how tokens and lost writes are reported.
type Policy struct {
	Level Level
	// MaxAge and MaxBytes limit the staleness at LevelBounded, in time and in bytes of WAL. 0 means
	// no limit of that kind.
	MaxAge   time.Duration
	MaxBytes uint64

	Wait  time.Duration // how long a read waits for a follower to catch up
	Waits [LevelCount]LevelWait
	// true if no wait timeout was configured, so that Policy.Wait holds the default; reads may then
	// wait less (see FollowerWait)
	ShortWait  bool
	Spent      Fallback // the fallback that applies when the wait for a follower times out
	NoFollower Fallback // applies when no follower is usable at all

	// Optimistic lets followers serve the reads of a transaction at READ COMMITTED. The
	// transaction begins on the leader with its first statement that is not a read.
	Optimistic bool

	// Advise enables the dry run: everything runs on the leader, and the proxy counts the reads
	// that followers would have served.
	Advise bool

	Delivery Delivery  // when the token is reported to the client
	Lost     LostWrite // how the client is told of writes that a failover may have lost
}

// CommitScope is a set of commits that a read must see.
type CommitScope uint8

// The scopes, from narrow to wide. Each counts the commits that were acknowledged before the read arrived.
const (
	NoCommits          CommitScope = iota
	CommitsOfThisProxy             // acknowledged through this proxy
	CommitsOfAnyProxy              // acknowledged through any proxy
	AllCommits                     // acknowledged to any client
)

// Guarantees is what a consistency level promises of a read. Decisions depend on these, and not on the level's name.
type Guarantees struct {
	Leader      bool // it runs on the leader
	OwnAccesses bool // on a follower, it sees everything that its session has written and read
	Bounded     bool // it is within Policy.MaxAge and Policy.MaxBytes
	Commits     CommitScope
}

var guarantees = [LevelCount]Guarantees{
	LevelBounded: {Bounded: true},
	LevelSession: {OwnAccesses: true},
	LevelService: {OwnAccesses: true, Commits: CommitsOfThisProxy},
	LevelAuto:    {OwnAccesses: true, Commits: CommitsOfAnyProxy},
	LevelStrong:  {OwnAccesses: true, Commits: AllCommits},
	LevelLeader:  {Leader: true},
}

// Guarantees returns the guarantees of the policy's level.
func (p *Policy) Guarantees() Guarantees { return guarantees[p.Level] }

// Remembers reports whether reads must see everything that the session has written and read, so
// that the session has to track its token.
func (p *Policy) Remembers() bool { return p.Guarantees().OwnAccesses }

// Unbounded reports whether the consistency level is "bounded" although no staleness limit is set.
func (p *Policy) Unbounded() bool {
	return p.Level == LevelBounded && p.MaxAge == 0 && p.MaxBytes == 0
}

// Join returns a policy that gives the consistency guarantees of both p and q. Fields that do not
// affect consistency are taken from p.
func (p Policy) Join(q *Policy) Policy {
	switch {
	case q.Level != LevelBounded:
	case p.Level == LevelBounded:
		p.MaxAge, p.MaxBytes = tighterBound(p.MaxAge, q.MaxAge), tighterBound(p.MaxBytes, q.MaxBytes)
	default:
		p.MaxAge, p.MaxBytes = q.MaxAge, q.MaxBytes
	}
	p.Level = CombineLevels(p.Level, q.Level)
	p.Spent, p.NoFollower = min(p.Spent, q.Spent), min(p.NoFollower, q.NoFollower)
	return p
}

// Exceeds reports whether p gives a consistency guarantee that q does not.
func (p *Policy) Exceeds(q *Policy) bool {
	both := q.Join(p)
	return both.Level != q.Level || both.Level == LevelBounded && (both.MaxAge != q.MaxAge || both.MaxBytes != q.MaxBytes)
}

// tighterBound returns the smaller of two limits, where 0 means no limit.
func tighterBound[T time.Duration | uint64](a, b T) T {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// LevelWait is the wait timeout for reads at one consistency level. If its Set field is true, it
// replaces the general timeout, Policy.Wait.
type LevelWait struct {
	Set  bool
	Time time.Duration
}

// Budget returns the wait timeout for reads at the policy's level.
func (p *Policy) Budget() time.Duration {
	if w := &p.Waits[p.Level]; w.Set {
		return w.Time
	}
	return p.Wait
}

// ShortWait is how long a read waits for a follower if it can fall back to the leader and no wait
// timeout was configured.
const ShortWait = 3 * time.Millisecond

// WaitsBriefly reports whether reads wait only a few milliseconds (ShortWait) for a follower before
// they run on the leader. That is the case at consistency level "auto", if no wait timeout is
// configured and the fallback is the leader.
func (p *Policy) WaitsBriefly() bool {
	return p.ShortWait && p.Level == LevelAuto && p.Spent == FallbackLeader && !p.Waits[LevelAuto].Set
}

// FollowerWait returns how long a read may wait for a follower to catch up. It is at most the
// policy's wait timeout.
func (p *Policy) FollowerWait() time.Duration {
	if p.WaitsBriefly() {
		return min(p.Wait, ShortWait)
	}
	return p.Budget()
}

// ForWritingTransaction returns the policy for reads that a later write may depend on. Consistency
// levels weaker than "service" are replaced by "auto", and the only fallback is the leader. The
// wait timeout stays the same.
func (p Policy) ForWritingTransaction() Policy {
	wait := p.Waits[p.Level]
	if strictness[p.Level] < strictness[LevelService] {
		p.Level = LevelAuto
	}
	p.Waits[p.Level], p.Spent, p.NoFollower = wait, FallbackLeader, FallbackLeader
	return p
}
