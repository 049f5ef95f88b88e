package config

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/servers"
)

type Reads struct {
	Consistency    placement.Level     `mapstructure:"consistency"`
	Staleness      time.Duration       `mapstructure:"staleness"`       // 0 means no bound
	StalenessBytes ByteSize            `mapstructure:"staleness_bytes"` // 0 means no bound
	Wait           ReadWait            `mapstructure:"wait"`
	LevelWait      LevelWait           `mapstructure:"level_wait"`
	Fallback       placement.Fallback  `mapstructure:"fallback"`
	NoFollower     placement.Fallback  `mapstructure:"no_follower"`
	Delivery       placement.Delivery  `mapstructure:"delivery"`
	LostWrite      placement.LostWrite `mapstructure:"lost_write"`
	Optimistic     bool                `mapstructure:"optimistic"`
	Advise         bool                `mapstructure:"advise"`

	MaxLag      time.Duration `mapstructure:"max_lag"`       // 0 means no limit
	MaxLagBytes ByteSize      `mapstructure:"max_lag_bytes"` // 0 means no limit
	Prefer      string        `mapstructure:"prefer"`        // weight or nearest
	Weights     []NodeWeight  `mapstructure:"weights"`
	SlowStart   time.Duration `mapstructure:"slow_start"`
	ReturnAfter time.Duration `mapstructure:"return_after"` // 0 disables rebalancing
	Silence     time.Duration `mapstructure:"silence"`      // 0 means no timeout
}

// ReadWait is the value of reads.wait: a time, or autoWait.
type ReadWait time.Duration

// autoWait is the default of reads.wait: reads at level auto wait only a few milliseconds for a
// follower, and reads at other levels wait for defaultWait.
const (
	autoWait    ReadWait = math.MinInt64
	defaultWait          = 50 * time.Millisecond
)

// UnmarshalText reads "auto" or a time.
func (w *ReadWait) UnmarshalText(text []byte) error {
	if strings.EqualFold(string(text), "auto") {
		*w = autoWait
		return nil
	}
	d, err := parseDuration(string(text))
	*w = ReadWait(d)
	return err
}

func (w ReadWait) String() string {
	if w == autoWait {
		return "auto"
	}
	return time.Duration(w).String()
}

func (w ReadWait) duration() time.Duration {
	if w == autoWait {
		return defaultWait
	}
	return time.Duration(w)
}

type NodeWeight struct {
	Node   string `mapstructure:"node"`
	Weight int    `mapstructure:"weight"`
}

// LevelWait overrides reads.wait for single consistency levels.
type LevelWait struct {
	Strong   *time.Duration `mapstructure:"strong"`
	Auto     *time.Duration `mapstructure:"auto"`
	Service  *time.Duration `mapstructure:"service"`
	Session  *time.Duration `mapstructure:"session"`
	Bounded  *time.Duration `mapstructure:"bounded"`
	Eventual *time.Duration `mapstructure:"eventual"`
}

// applyTo returns w with the fields that are set in o replaced.
func (o LevelWait) applyTo(w LevelWait) LevelWait {
	return LevelWait{
		Strong: cmp.Or(o.Strong, w.Strong), Service: cmp.Or(o.Service, w.Service), Session: cmp.Or(o.Session, w.Session),
		Auto: cmp.Or(o.Auto, w.Auto), Bounded: cmp.Or(o.Bounded, w.Bounded), Eventual: cmp.Or(o.Eventual, w.Eventual),
	}
}

func (w *LevelWait) byLevel() [placement.LevelCount]*time.Duration {
	return [placement.LevelCount]*time.Duration{
		placement.LevelStrong: w.Strong, placement.LevelService: w.Service, placement.LevelSession: w.Session,
		placement.LevelAuto: w.Auto, placement.LevelBounded: w.Bounded, placement.LevelEventual: w.Eventual,
	}
}

// Policy returns the initial routing policy of a session.
func (r *Reads) Policy() placement.Policy {
	var waits [placement.LevelCount]placement.LevelWait
	for level, wait := range r.LevelWait.byLevel() {
		if wait != nil {
			waits[level] = placement.LevelWait{Set: true, Time: *wait}
		}
	}
	return placement.Policy{
		Level: r.Consistency, MaxAge: r.Staleness, MaxBytes: uint64(r.StalenessBytes),
		Wait: r.Wait.duration(), ShortWait: r.Wait == autoWait, Waits: waits, Spent: r.Fallback, NoFollower: r.NoFollower,
		Delivery: r.Delivery, Lost: r.LostWrite, Optimistic: r.Optimistic, Advise: r.Advise,
	}
}

// ReadsOverride holds the reads settings of one database or user. A nil field inherits its value.
type ReadsOverride struct {
	Consistency    *placement.Level     `mapstructure:"consistency"`
	Staleness      *time.Duration       `mapstructure:"staleness"`
	StalenessBytes *ByteSize            `mapstructure:"staleness_bytes"`
	Wait           *ReadWait            `mapstructure:"wait"`
	LevelWait      LevelWait            `mapstructure:"level_wait"`
	Fallback       *placement.Fallback  `mapstructure:"fallback"`
	NoFollower     *placement.Fallback  `mapstructure:"no_follower"`
	Delivery       *placement.Delivery  `mapstructure:"delivery"`
	LostWrite      *placement.LostWrite `mapstructure:"lost_write"`
	Optimistic     *bool                `mapstructure:"optimistic"`
	Advise         *bool                `mapstructure:"advise"`
}

// applyTo returns r with the fields that are set in o replaced.
func (o ReadsOverride) applyTo(r Reads) Reads {
	overrideIfSet(&r.Consistency, o.Consistency)
	overrideIfSet(&r.Staleness, o.Staleness)
	overrideIfSet(&r.StalenessBytes, o.StalenessBytes)
	if o.Wait != nil { // an override of the key wait also discards the inherited level_wait
		r.Wait, r.LevelWait = *o.Wait, LevelWait{}
	}
	r.LevelWait = o.LevelWait.applyTo(r.LevelWait)
	overrideIfSet(&r.Fallback, o.Fallback)
	overrideIfSet(&r.NoFollower, o.NoFollower)
	overrideIfSet(&r.Delivery, o.Delivery)
	overrideIfSet(&r.LostWrite, o.LostWrite)
	overrideIfSet(&r.Optimistic, o.Optimistic)
	overrideIfSet(&r.Advise, o.Advise)
	return r
}

// readsFor returns the effective reads settings for a user in a database, with the same precedence
// as PoolFor.
func (c *Config) readsFor(database, user string) Reads {
	d, _ := c.FindDatabase(database)
	r := d.Reads.applyTo(c.Reads)
	for _, u := range c.Users {
		if u.Name == user {
			r = u.Reads.applyTo(r)
		}
	}
	return r
}

// lacksStalenessBound reports whether the level is bounded while neither staleness limit is set.
func (r Reads) lacksStalenessBound() bool {
	return r.Consistency == placement.LevelBounded && r.Staleness == 0 && r.StalenessBytes == 0
}

// NodeWeight returns the load-balancing weight of the node at address. The default is 1.
func (c *Config) NodeWeight(address string) uint {
	node := servers.ConfiguredAddress(address)
	for _, w := range c.Reads.Weights {
		if w.Node == node {
			return uint(w.Weight)
		}
	}
	return 1
}

func (c *Config) checkReads(problems *Problems) {
	r := &c.Reads
	all := ReadsOverride{Consistency: &r.Consistency, Staleness: &r.Staleness, Wait: &r.Wait, LevelWait: r.LevelWait}
	all.check("reads", *r, problems)
	for i, d := range c.Databases {
		d.Reads.check(fmt.Sprintf("databases[%d].reads", i), *r, problems)
	}
	for i, u := range c.Users {
		u.Reads.check(fmt.Sprintf("users[%d].reads", i), *r, problems)
	}
	for _, d := range c.Databases {
		for i, u := range c.Users {
			if u.Reads.applyTo(d.Reads.applyTo(*r)).lacksStalenessBound() {
				problems.add(fmt.Sprintf("users[%d].reads", i), "level bounded needs staleness or staleness_bytes in database %s", d.Name)
			}
		}
	}
	checkNotNegative(problems, "reads.max_lag", &r.MaxLag)
	checkNotNegative(problems, "reads.slow_start", &r.SlowStart)
	checkNotNegative(problems, "reads.return_after", &r.ReturnAfter)
	checkNotNegative(problems, "reads.silence", &r.Silence)
	if p := r.Prefer; p != "weight" && p != "nearest" {
		problems.add("reads.prefer", "want weight or nearest, not %q", p)
	}
	for i, w := range r.Weights {
		key := fmt.Sprintf("reads.weights[%d]", i)
		if len(c.Nodes) > 0 && !c.mayBeNode(w.Node) {
			problems.add(key+".node", "%q is not listed in nodes", w.Node)
		}
		if slices.ContainsFunc(r.Weights[:i], func(o NodeWeight) bool { return o.Node == w.Node }) {
			problems.add(key+".node", "%s is listed twice", w.Node)
		}
		if w.Weight < 0 || w.Weight > 1000 {
			problems.add(key+".weight", "must be from 0 to 1000, not %d", w.Weight)
		}
	}
}

// check validates a reads section. The argument at is the section's key path, and r holds the
// values that the section inherits.
func (o ReadsOverride) check(at string, r Reads, problems *Problems) {
	checkNotNegative(problems, at+".staleness", o.Staleness)
	if o.Wait != nil {
		checkNotNegative(problems, at+".wait", new(o.Wait.duration()))
	}
	for level, wait := range o.LevelWait.byLevel() {
		checkNotNegative(problems, at+".level_wait."+placement.Level(level).String(), wait)
	}
	if !o.applyTo(r).lacksStalenessBound() {
		return
	}
	switch {
	case o.Consistency != nil:
		problems.add(at+".consistency", "level bounded needs staleness or staleness_bytes")
	case o.Staleness != nil:
		problems.add(at+".staleness", "level bounded needs staleness or staleness_bytes to be greater than 0")
	case o.StalenessBytes != nil:
		problems.add(at+".staleness_bytes", "level bounded needs staleness or staleness_bytes to be greater than 0")
	}
}
