package equivalence

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Outcome is the result of playing a scene on the leader and through the proxy.
type Outcome struct {
	Scene      Scene       // the steps that were compared
	Difference *Difference // nil if there is none
	Coverage
}

// Coverage counts what a scene has exercised. Only some reads show where they ran.
type Coverage struct {
	Reads         int // reads in transactions that showed their server
	FollowerReads int // those of them that ran on a follower
	Moves         int // transactions that read on a follower, and later on the leader
	Migrations    int // migrations that did not have to wait for a lock
	Refusals      int // steps that were left out because of a documented limit
}

// Add adds the counts of another scene.
func (c *Coverage) Add(o Coverage) {
	c.Reads += o.Reads
	c.FollowerReads += o.FollowerReads
	c.Moves += o.Moves
	c.Migrations += o.Migrations
	c.Refusals += o.Refusals
}

// Compare plays a scene on the leader and then through the proxy, and returns the first difference.
//
// If the difference is a limit that the manual describes, the two runs have different states from then on. So
// the scene is played again without the step that meets the limit, and no response remains unchecked.
func (c *Cluster) Compare(ctx context.Context, scene Scene) (Outcome, error) {
	for refusals := 0; ; refusals++ {
		var want Responses
		var err error
		if scene, want, err = c.playDirectly(ctx, scene); err != nil {
			return Outcome{Scene: scene}, fmt.Errorf("on the leader: %w", err)
		}
		got, err := c.playThroughProxy(ctx, scene)
		o := Outcome{Scene: scene, Coverage: measureCoverage(scene, got)}
		o.Refusals = refusals
		if err != nil {
			return o, fmt.Errorf("through the proxy: %w", err)
		}
		scene.maskTxnValues(want)
		scene.maskTxnValues(got)
		if o.Difference = scene.Compare(want, got); o.Difference == nil {
			return o, nil
		}
		step, err := c.findDocumentedLimit(ctx, scene, want, o.Difference)
		if step < 0 {
			return o, err
		}
		scene = slices.Delete(slices.Clone(scene), step, step+1)
	}
}

// playDirectly plays a scene on the leader. It returns the scene without the writes and migrations that
// would wait for another session's lock, since the steps run one at a time. A lock timeout finds them
// whatever the machine's speed, because the lock is not released before the next step.
func (c *Cluster) playDirectly(ctx context.Context, scene Scene) (Scene, Responses, error) {
	if err := c.reset(ctx); err != nil {
		return scene, nil, err
	}
	all, err := c.play(scene, server(c.leader), "1ms")
	if err != nil {
		return scene, nil, err
	}
	var kept Scene
	var responses Responses
	for i, step := range scene {
		if step.Session != writerSession || !slices.ContainsFunc(all[i], func(line string) bool { return errorCode(line) == "55P03" }) {
			kept, responses = append(kept, step), append(responses, all[i])
		}
	}
	c.migrated = slices.ContainsFunc(kept, Step.isMigration) // the others changed nothing
	return kept, responses, nil
}

func (c *Cluster) playThroughProxy(ctx context.Context, scene Scene) (Responses, error) {
	if err := c.reset(ctx); err != nil {
		return nil, err
	}
	if err := c.settle(ctx); err != nil {
		return nil, err
	}
	target := &proxyTarget{Cluster: c, ctx: ctx}
	responses, err := c.play(scene, target, "0")
	return responses, errors.Join(err, target.err, c.resume(ctx))
}

// play plays a scene in which the writer has the given lock_timeout.
func (c *Cluster) play(scene Scene, target Target, lockTimeout string) (Responses, error) {
	c.migrated = slices.ContainsFunc(scene, Step.isMigration)
	first := Step{writerSession, []message{newQuery("set lock_timeout = '" + lockTimeout + "'")}}
	responses, err := append(Scene{first}, scene...).PlayWith(target, false)
	return responses[1:], err
}

func (s Step) contains(texts ...string) bool {
	return slices.ContainsFunc(s.messages, func(m message) bool {
		return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(m.body, text) })
	})
}

func (s Step) isMigration() bool { return s.contains("alter table", "truncate") }

var (
	errorCodePattern = regexp.MustCompile(`^E .*?\\x00C(\w{5})\\x00`)
	startTimePattern = regexp.MustCompile(`now=[0-9.]+`)
	serverPattern    = regexp.MustCompile(`follower=[01]`)
	digitsPattern    = regexp.MustCompile(`[0-9]+`)
)

// errorCode returns the SQLSTATE of a line that is an ErrorResponse, or "".
func errorCode(line string) string {
	if match := errorCodePattern.FindStringSubmatch(line); match != nil {
		return match[1]
	}
	return ""
}

// maskTxnValues masks the two values that differ between correct runs: the server of a read, and the start
// time of a transaction. The times are numbered in the order in which a session sees them, so the comparison
// still shows which of them are equal.
func (s Scene) maskTxnValues(responses Responses) {
	times := map[int][]string{}
	for i, lines := range responses {
		session := s[i].Session
		for j, line := range lines {
			lines[j] = startTimePattern.ReplaceAllStringFunc(serverPattern.ReplaceAllString(line, "follower=?"), func(time string) string {
				if !slices.Contains(times[session], time) {
					times[session] = append(times[session], time)
				}
				return fmt.Sprint("now=#", slices.Index(times[session], time))
			})
		}
	}
}

// measureCoverage counts from the responses through the proxy, before they are masked.
func measureCoverage(scene Scene, responses Responses) (c Coverage) {
	inTxn, onFollower := map[int]bool{}, map[int]bool{}
	for i, lines := range responses {
		session, shown := scene[i].Session, ""
		if scene[i].isMigration() {
			c.Migrations++
		}
		for _, line := range lines {
			switch {
			case strings.HasPrefix(line, "D "):
				shown = serverPattern.FindString(line)
			case strings.HasPrefix(line, `C "COMMIT`), strings.HasPrefix(line, `C "ROLLBACK`):
				inTxn[session], onFollower[session] = false, false
			case isReady(line):
				inTxn[session] = line != idleLine
			case shown != "" && inTxn[session]: // the line after a read's last row
				c.Reads++
				if shown == "follower=1" {
					c.FollowerReads++
				} else if onFollower[session] {
					c.Moves++
				}
				onFollower[session], shown = shown == "follower=1", ""
			default:
				shown = ""
			}
		}
	}
	return c
}

// idleLine is ReadyForQuery outside a transaction.
const idleLine = `Z "I"`

// Shrink minimizes the scene of an outcome with a difference. The difference must stay the same, apart from
// its numbers, because a shorter scene often shows another fault.
func (c *Cluster) Shrink(ctx context.Context, o Outcome) Outcome {
	kind := o.Difference.Kind()
	differs := func(s Scene) bool {
		shorter, err := c.Compare(ctx, s)
		if err != nil || shorter.Difference == nil || shorter.Difference.Kind() != kind {
			return false
		}
		o = shorter
		return true
	}
	scene, session := o.Scene[:o.Difference.Step+1], o.Scene[o.Difference.Step].Session
	alone := slices.DeleteFunc(slices.Clone(scene), func(s Step) bool { return s.Session != session && s.Session != writerSession })
	if differs(alone) {
		Shrink(alone, differs)
	} else if differs(scene) {
		Shrink(scene, differs)
	}
	return o
}

// Kind returns a text that is the same for differences that vary only in their numbers.
func (d *Difference) Kind() string { return digitsPattern.ReplaceAllString(d.Got+"\n"+d.Want, "N") }
