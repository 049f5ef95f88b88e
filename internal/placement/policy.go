package placement

import (
	"fmt"
	"strings"
	"time"
)

// Level says what a read may miss. The zero Level is Session.
type Level uint8

// The levels.
const (
	LevelSession  Level = iota // nothing that the session has written or seen
	LevelLeader                // nothing: it runs on the leader
	LevelStrong                // nothing that anybody was told of before the read arrived
	LevelService               // nothing that anybody was told of through this proxy, nor that the session has seen
	LevelBounded               // what is newer than a bound
	LevelEventual              // anything
	LevelAuto                  // nothing that was acknowledged through any proxy, nor that the session has seen
)

// LevelCount is how many levels there are.
const LevelCount = 7

var levelNames = [LevelCount]string{"session", "leader", "strong", "service", "bounded", "eventual", "auto"}

func (l Level) String() string { return levelNames[l] }

// strictness puts the levels in order: a read misses nothing that it must not miss at
// those below its own. Only a bound is not kept by the three above it.
var strictness = [LevelCount]int{
	LevelEventual: 0, LevelBounded: 1, LevelSession: 2, LevelService: 3, LevelAuto: 4, LevelStrong: 5, LevelLeader: 6,
}

// Both returns the lowest level that misses nothing which must not be missed at a or at b.
func Both(a, b Level) Level {
	if strictness[a] < strictness[b] {
		a, b = b, a
	}
	if b == LevelBounded && (a == LevelSession || a == LevelService || a == LevelAuto) {
		return LevelStrong
	}
	return a
}

// ParseLevel reads the name of a level, without regard to case.
func ParseLevel(s string) (Level, error) {
	n, err := parseEnum(s, levelNames[:])
	return Level(n), err
}

// UnmarshalText is ParseLevel for configurations.
func (l *Level) UnmarshalText(text []byte) (err error) {
	*l, err = ParseLevel(string(text))
	return err
}

// Fallback says what becomes of a read for which no follower will do. The zero
// Fallback is to the leader.
type Fallback uint8

// The fallbacks.
const (
	FallLeader Fallback = iota // it runs on the leader
	FallError                  // it fails
	FallStale                  // it runs on a follower, whatever that one has applied
)

// FallbackCount is how many there are.
const FallbackCount = 3

var fallbackNames = [FallbackCount]string{"leader", "error", "stale"}

func (f Fallback) String() string { return fallbackNames[f] }

// ParseFallback reads the name of a fallback, without regard to case.
func ParseFallback(s string) (Fallback, error) {
	n, err := parseEnum(s, fallbackNames[:])
	return Fallback(n), err
}

// UnmarshalText is ParseFallback for configurations.
func (f *Fallback) UnmarshalText(text []byte) (err error) {
	*f, err = ParseFallback(string(text))
	return err
}

// Delivery says how a session's client gets its token. The zero Delivery is inline.
type Delivery uint8

// The deliveries.
const (
	DeliverInline Delivery = iota // with the answer to what it has written, before it is told that this is over
	DeliverLazy                   // with the answer to the first read for which it had to be known
	DeliverOff                    // when it asks for it
)

var deliveryNames = []string{"inline", "lazy", "off"}

func (d Delivery) String() string { return deliveryNames[d] }

// ParseDelivery reads the name of a delivery, without regard to case.
func ParseDelivery(s string) (Delivery, error) {
	n, err := parseEnum(s, deliveryNames)
	return Delivery(n), err
}

// UnmarshalText is ParseDelivery for configurations.
func (d *Delivery) UnmarshalText(text []byte) (err error) {
	*d, err = ParseDelivery(string(text))
	return err
}

// LostWrite says how a session is told that a failover may have lost what it has
// written. The zero LostWrite is an error.
type LostWrite uint8

// The ways.
const (
	LostError  LostWrite = iota // the next statement fails, once
	LostNotice                  // a notice; the statement runs
)

var lostNames = []string{"error", "notice"}

func (l LostWrite) String() string { return lostNames[l] }

// ParseLostWrite reads the name of a way, without regard to case.
func ParseLostWrite(s string) (LostWrite, error) {
	n, err := parseEnum(s, lostNames)
	return LostWrite(n), err
}

// UnmarshalText is ParseLostWrite for configurations.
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

// Policy is what a session's reads may miss, how long they may wait, what becomes
// of them then, and how the session hears of its writes.
type Policy struct {
	Level Level
	// The bound of LevelBounded: how old what is missed may be at most, and how
	// much log it may be. 0: no bound of that kind.
	MaxAge   time.Duration
	MaxBytes uint64

	Wait       time.Duration // for a follower that will do
	Waits      [LevelCount]LevelWait
	ShortWait  bool     // Wait is a default that nobody has chosen: see FollowerWait
	Spent      Fallback // when that is over
	NoFollower Fallback // when no follower is usable at all

	// Optimistic lets followers serve the reads of a transaction at READ COMMITTED. The
	// transaction begins on the leader with its first statement that is not a read.
	Optimistic bool

	// Advise has everything run on the leader, and counts what would have run elsewhere.
	Advise bool

	Delivery Delivery  // of its token
	Lost     LostWrite // how it is told of writes that a failover may have lost
}

// Remembers reports whether reads must not miss what the session has written
// and seen.
func (p *Policy) Remembers() bool {
	switch p.Level {
	case LevelSession, LevelStrong, LevelService, LevelAuto:
		return true
	default:
		return false
	}
}

// Unbounded reports whether reads have to be within a bound that there is not.
func (p *Policy) Unbounded() bool {
	return p.Level == LevelBounded && p.MaxAge == 0 && p.MaxBytes == 0
}

// Join returns the policy of a read that has to be what it must be under p and under q.
// What is not about that is p's.
func (p Policy) Join(q *Policy) Policy {
	switch {
	case q.Level != LevelBounded:
	case p.Level == LevelBounded:
		p.MaxAge, p.MaxBytes = tighterBound(p.MaxAge, q.MaxAge), tighterBound(p.MaxBytes, q.MaxBytes)
	default:
		p.MaxAge, p.MaxBytes = q.MaxAge, q.MaxBytes
	}
	p.Level = Both(p.Level, q.Level)
	p.Spent, p.NoFollower = min(p.Spent, q.Spent), min(p.NoFollower, q.NoFollower)
	return p
}

// Exceeds reports whether a read under p must not miss something that one under q may.
func (p *Policy) Exceeds(q *Policy) bool {
	both := q.Join(p)
	return both.Level != q.Level || both.Level == LevelBounded && (both.MaxAge != q.MaxAge || both.MaxBytes != q.MaxBytes)
}

// tighterBound returns the smaller of two bounds; 0 is none.
func tighterBound[T time.Duration | uint64](a, b T) T {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// LevelWait is what a level has in the place of Policy.Wait, if it is set.
type LevelWait struct {
	Set  bool
	Time time.Duration
}

// Budget is how long reads wait at the level.
func (p *Policy) Budget() time.Duration {
	if w := &p.Waits[p.Level]; w.Set {
		return w.Time
	}
	return p.Wait
}

// ShortWait is how long a read waits for a follower when the leader can answer instead and no
// waiting time was chosen.
const ShortWait = 3 * time.Millisecond

// WaitsBriefly reports whether reads wait only ShortWait for a follower. Whoever chooses a level,
// a waiting time or another fallback than the leader gets the whole Budget.
func (p *Policy) WaitsBriefly() bool {
	return p.ShortWait && p.Level == LevelAuto && p.Spent == FallLeader && !p.Waits[LevelAuto].Set
}

// FollowerWait is the part of Budget that a read may spend waiting for a follower's replay.
func (p *Policy) FollowerWait() time.Duration {
	if p.WaitsBriefly() {
		return min(p.Wait, ShortWait)
	}
	return p.Budget()
}

// ForWritingTransaction returns the policy for reads that a later write may depend on: the session's
// own reads count, and only the leader replaces a follower. The waiting time stays the same.
func (p Policy) ForWritingTransaction() Policy {
	wait := p.Waits[p.Level]
	if strictness[p.Level] < strictness[LevelService] {
		p.Level = LevelAuto
	}
	p.Waits[p.Level], p.Spent, p.NoFollower = wait, FallLeader, FallLeader
	return p
}
