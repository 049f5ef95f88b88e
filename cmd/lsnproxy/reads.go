package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/route"
)

type readsConfig struct {
	Consistency    route.Level     `mapstructure:"consistency"`
	Staleness      time.Duration   `mapstructure:"staleness"`       // 0: no bound
	StalenessBytes size            `mapstructure:"staleness_bytes"` // 0: no bound
	Wait           readWait        `mapstructure:"wait"`
	LevelWait      levelWait       `mapstructure:"level_wait"`
	Fallback       route.Fallback  `mapstructure:"fallback"`
	NoFollower     route.Fallback  `mapstructure:"no_follower"`
	Delivery       route.Delivery  `mapstructure:"delivery"`
	LostWrite      route.LostWrite `mapstructure:"lost_write"`
	Optimistic     bool            `mapstructure:"optimistic"`
	Advise         bool            `mapstructure:"advise"`

	MaxLag      time.Duration  `mapstructure:"max_lag"`       // 0: no limit
	MaxLagBytes size           `mapstructure:"max_lag_bytes"` // 0: no limit
	Prefer      string         `mapstructure:"prefer"`        // weight or nearest
	Weights     []weightConfig `mapstructure:"weights"`
	SlowStart   time.Duration  `mapstructure:"slow_start"`
	ReturnAfter time.Duration  `mapstructure:"return_after"` // 0: never
	Silence     time.Duration  `mapstructure:"silence"`      // 0: no limit
}

// readWait is the value of reads.wait: a time, or autoWait.
type readWait time.Duration

// autoWait lets reads at level auto wait only a few milliseconds, and others for defaultWait.
const (
	autoWait    readWait = math.MinInt64
	defaultWait          = 50 * time.Millisecond
)

// UnmarshalText reads "auto" or a time.
func (w *readWait) UnmarshalText(text []byte) error {
	if strings.EqualFold(string(text), "auto") {
		*w = autoWait
		return nil
	}
	d, err := interval(string(text))
	*w = readWait(d)
	return err
}

func (w readWait) String() string {
	if w == autoWait {
		return "auto"
	}
	return time.Duration(w).String()
}

func (w readWait) budget() time.Duration {
	if w == autoWait {
		return defaultWait
	}
	return time.Duration(w)
}

type weightConfig struct {
	Node   string `mapstructure:"node"`
	Weight int    `mapstructure:"weight"`
}

// levelWait is what levels have in the place of wait.
type levelWait struct {
	Strong   *time.Duration `mapstructure:"strong"`
	Auto     *time.Duration `mapstructure:"auto"`
	Service  *time.Duration `mapstructure:"service"`
	Session  *time.Duration `mapstructure:"session"`
	Bounded  *time.Duration `mapstructure:"bounded"`
	Eventual *time.Duration `mapstructure:"eventual"`
}

// over returns w with what o says in the place of what w says.
func (o levelWait) over(w levelWait) levelWait {
	return levelWait{
		Strong: cmp.Or(o.Strong, w.Strong), Service: cmp.Or(o.Service, w.Service), Session: cmp.Or(o.Session, w.Session),
		Auto: cmp.Or(o.Auto, w.Auto), Bounded: cmp.Or(o.Bounded, w.Bounded), Eventual: cmp.Or(o.Eventual, w.Eventual),
	}
}

func (w *levelWait) all() [route.LevelCount]*time.Duration {
	return [route.LevelCount]*time.Duration{
		route.LevelStrong: w.Strong, route.LevelService: w.Service, route.LevelSession: w.Session,
		route.LevelAuto: w.Auto, route.LevelBounded: w.Bounded, route.LevelEventual: w.Eventual,
	}
}

// policy is what the sessions begin with.
func (r *readsConfig) policy() route.Policy {
	var waits [route.LevelCount]route.LevelWait
	for level, wait := range r.LevelWait.all() {
		if wait != nil {
			waits[level] = route.LevelWait{Set: true, Time: *wait}
		}
	}
	return route.Policy{
		Level: r.Consistency, MaxAge: r.Staleness, MaxBytes: uint64(r.StalenessBytes),
		Wait: r.Wait.budget(), ShortWait: r.Wait == autoWait, Waits: waits, Spent: r.Fallback, NoFollower: r.NoFollower,
		Delivery: r.Delivery, Lost: r.LostWrite, Optimistic: r.Optimistic, Advise: r.Advise,
	}
}

// readsOverride is what a database or a user has instead of what the section
// reads says.
type readsOverride struct {
	Consistency    *route.Level     `mapstructure:"consistency"`
	Staleness      *time.Duration   `mapstructure:"staleness"`
	StalenessBytes *size            `mapstructure:"staleness_bytes"`
	Wait           *readWait        `mapstructure:"wait"`
	LevelWait      levelWait        `mapstructure:"level_wait"`
	Fallback       *route.Fallback  `mapstructure:"fallback"`
	NoFollower     *route.Fallback  `mapstructure:"no_follower"`
	Delivery       *route.Delivery  `mapstructure:"delivery"`
	LostWrite      *route.LostWrite `mapstructure:"lost_write"`
	Optimistic     *bool            `mapstructure:"optimistic"`
	Advise         *bool            `mapstructure:"advise"`
}

// over returns r with what o says in the place of what r says.
func (o readsOverride) over(r readsConfig) readsConfig {
	replace(&r.Consistency, o.Consistency)
	replace(&r.Staleness, o.Staleness)
	replace(&r.StalenessBytes, o.StalenessBytes)
	if o.Wait != nil { // at every level
		r.Wait, r.LevelWait = *o.Wait, levelWait{}
	}
	r.LevelWait = o.LevelWait.over(r.LevelWait)
	replace(&r.Fallback, o.Fallback)
	replace(&r.NoFollower, o.NoFollower)
	replace(&r.Delivery, o.Delivery)
	replace(&r.LostWrite, o.LostWrite)
	replace(&r.Optimistic, o.Optimistic)
	replace(&r.Advise, o.Advise)
	return r
}

// readsOf is what holds for a user in a database, as with poolOf.
func (c *config) readsOf(database, user string) readsConfig {
	d, _ := c.findDatabase(database)
	r := d.Reads.over(c.Reads)
	for _, u := range c.Users {
		if u.Name == user {
			r = u.Reads.over(r)
		}
	}
	return r
}

// unbounded reports whether the level is bounded, and there is no bound.
func (r readsConfig) unbounded() bool {
	return r.Consistency == route.LevelBounded && r.Staleness == 0 && r.StalenessBytes == 0
}

// weightOf is the weight of the node at an address.
func (c *config) weightOf(address string) uint {
	node := servers.Node(address)
	for _, w := range c.Reads.Weights {
		if w.Node == node {
			return uint(w.Weight)
		}
	}
	return 1
}

func (c *config) checkReads(found *problems) {
	r := &c.Reads
	all := readsOverride{Consistency: &r.Consistency, Staleness: &r.Staleness, Wait: &r.Wait, LevelWait: r.LevelWait}
	all.check("reads", *r, found)
	for i, d := range c.Databases {
		d.Reads.check(fmt.Sprintf("databases[%d].reads", i), *r, found)
	}
	for i, u := range c.Users {
		u.Reads.check(fmt.Sprintf("users[%d].reads", i), *r, found)
	}
	for _, d := range c.Databases {
		for i, u := range c.Users {
			if u.Reads.over(d.Reads.over(*r)).unbounded() {
				found.add(fmt.Sprintf("users[%d].reads", i), "in database %s the level is bounded, and there is no bound", d.Name)
			}
		}
	}
	notNegative(found, "reads.max_lag", &r.MaxLag)
	notNegative(found, "reads.slow_start", &r.SlowStart)
	notNegative(found, "reads.return_after", &r.ReturnAfter)
	notNegative(found, "reads.silence", &r.Silence)
	if p := r.Prefer; p != "weight" && p != "nearest" {
		found.add("reads.prefer", "want weight or nearest, not %q", p)
	}
	for i, w := range r.Weights {
		key := fmt.Sprintf("reads.weights[%d]", i)
		if len(c.Nodes) > 0 && !c.mayName(w.Node) {
			found.add(key+".node", "%q is not one of nodes", w.Node)
		}
		if slices.ContainsFunc(r.Weights[:i], func(o weightConfig) bool { return o.Node == w.Node }) {
			found.add(key+".node", "%s is there twice", w.Node)
		}
		if w.Weight < 0 || w.Weight > 1000 {
			found.add(key+".weight", "must be from 0 to 1000, not %d", w.Weight)
		}
	}
}

// check finds what makes no sense of the values that stand in one section, over r.
func (o readsOverride) check(at string, r readsConfig, found *problems) {
	notNegative(found, at+".staleness", o.Staleness)
	if o.Wait != nil {
		notNegative(found, at+".wait", new(o.Wait.budget()))
	}
	for level, wait := range o.LevelWait.all() {
		notNegative(found, at+".level_wait."+route.Level(level).String(), wait)
	}
	if !o.over(r).unbounded() {
		return
	}
	switch {
	case o.Consistency != nil:
		found.add(at+".consistency", "bounded needs a bound: staleness or staleness_bytes")
	case o.Staleness != nil:
		found.add(at+".staleness", "there is no bound left, and the level is bounded")
	case o.StalenessBytes != nil:
		found.add(at+".staleness_bytes", "there is no bound left, and the level is bounded")
	}
}
