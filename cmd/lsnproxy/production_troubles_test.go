//go:build torture

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// trouble is what a round is about. do has happened when somebody else has to take the
// writes, or nobody needs to; it notes in round.undo how servers come back.
type trouble struct {
	name string
	do   func(context.Context, *round) error
}

// Those that TestTortureProductionControl plays, too.
const (
	killed     = "the leader is killed"
	copiedName = "a follower is copied to the lost leader's host, name and all"
	sharedName = "two followers have one name when the leader is lost"
)

var troubles = []trouble{
	{killed, lose("kill")},
	{"the leader freezes and thaws late", lose("freeze")},
	{"the leader is stopped, smart", stopSmart},
	{"the leader is stopped, fast", lose("fast")},
	{"the leader is stopped, immediate", lose("immediate")},
	{"the leader is full", fillLeader},
	{"followers are full when the leader is lost", fillFollowers},
	{"a standby is away when the leader is lost", loseTwo},
	{copiedName, copyToLeadersHost},
	{sharedName, shareName},
	{"a server is away until its log is gone", outlast},
	{"a standby gets another name before the leader is lost", rename},
}

func troubleCalled(name string) trouble {
	return troubles[slices.IndexFunc(troubles, func(t trouble) bool { return t.name == name })]
}

// lose has the leader go in one way. Some followers may not have its last writes.
func lose(way string) func(context.Context, *round) error {
	return func(ctx context.Context, r *round) error { return r.lose(ctx, way) }
}

func (r *round) lose(ctx context.Context, way string, with ...*server) error {
	letGo := func() {}
	if way != "fast" { // which waits for all to have received everything
		var err error
		if letGo, err = r.hold(ctx, r.lagging(with)); err != nil {
			return err
		}
	}
	defer letGo()
	r.tell("%s %s", way, names(append([]*server{r.leader}, with...)))
	for _, n := range with {
		r.kill(n)
	}
	return r.end(ctx, r.leader, way)
}

// lagging draws followers without which commits go on.
func (r *round) lagging(but []*server) (all []*server) {
	mute := []string{}
	for _, n := range but {
		mute = append(mute, n.name)
	}
	for _, n := range r.others(append(but, r.leader)...) {
		if r.rng.IntN(2) == 0 && (!r.sync || r.rule.goesOn(append(mute, n.name))) {
			mute, all = append(mute, n.name), append(all, n)
		}
	}
	return all
}

// hold keeps what is written from now on from followers, for a moment at least.
func (r *round) hold(ctx context.Context, all []*server) (letGo func(), err error) {
	var ends []func()
	letGo = func() {
		for _, end := range ends {
			end()
		}
	}
	if len(all) == 0 {
		return letGo, nil
	}
	for _, n := range all {
		end, err := n.hold(ctx)
		if err != nil {
			letGo()
			return nil, err
		}
		ends = append(ends, end)
	}
	r.tell("%s receive nothing", names(all))
	time.Sleep(300*time.Millisecond + time.Duration(r.rng.IntN(700))*time.Millisecond)
	return letGo, nil
}

// kill loses a follower's host for a while.
func (r *round) kill(n *server) {
	n.kill()
	r.undo = append(r.undo, n.start)
}

// end ends a server in one way. It comes back by itself, or when nobody else takes writes.
func (r *round) end(ctx context.Context, n *server, way string) error {
	back := r.rng.IntN(2) == 0
	start := func(ctx context.Context) error {
		if !back && len(r.outages) == 0 {
			return nil
		}
		r.tell("%s is started", n.name)
		return n.start(ctx)
	}
	switch way {
	case "kill":
		n.kill()
	case "freeze":
		n.freeze()
		start = func(context.Context) error { r.tell("%s thaws", n.name); n.thaw(); return nil }
	default:
		if err := n.stop(ctx, way); err != nil {
			return err
		}
	}
	r.undo = append(r.undo, start)
	return nil
}

// stopSmart: the leader takes no new sessions, and ends when those that it has do. The proxies'
// own would go on for ever, and whoever needs another connection could not write.
func stopSmart(ctx context.Context, r *round) error {
	was := r.leader
	r.tell("smart %s", was.name)
	if err := was.stop(ctx, "smart"); err != nil {
		return err
	}
	err := await(ctx, *patience, func(ctx context.Context) error {
		if err := r.findLeader(ctx); err != nil || r.leader != was {
			return err
		}
		return errors.New("it still leads")
	})
	if err == nil {
		r.strayed = append(r.strayed, was)
		return nil
	}
	r.fault("%s is stopping, and after %v: %v", was.name, *patience, err)
	return r.end(ctx, was, "fast")
}

// fillFor has applications take all connections of servers, and the proxies lose theirs
// there, until the round puts things back.
func (r *round) fillFor(ctx context.Context, all ...*server) error {
	for _, n := range all {
		stop := n.fill(ctx)
		r.undo = append(r.undo, func(context.Context) error { stop(); return nil })
		// The proxies may be quicker than the applications at first.
		if err := await(ctx, *patience, func(ctx context.Context) error {
			there, err := n.ask(ctx, "SELECT count(pg_terminate_backend(pid))::text FROM pg_stat_activity WHERE usename = 'lsnproxy' AND backend_type = 'client backend'")
			if err == nil && there != "0" {
				err = fmt.Errorf("%s connections of the proxies", there)
			}
			return err
		}); err != nil {
			return err
		}
	}
	r.filled = append(r.filled, all...)
	r.tell("%s full", names(all))
	return nil
}

// fillLeader: a full leader leads; there is nothing to take over.
func fillLeader(ctx context.Context, r *round) error {
	if err := r.fillFor(ctx, r.leader); err != nil {
		return err
	}
	time.Sleep(8 * time.Second) // more than twice failover.timeout
	was := r.leader
	if err := r.findLeader(ctx); err == nil && r.leader != was {
		r.fault("%s was full and lived, and %s was promoted", was.name, r.leader.name)
		r.strayed = append(r.strayed, was)
	}
	return nil
}

// fillFollowers leaves one that new sessions can go to. The others have to be looked at and
// pointed elsewhere all the same.
func fillFollowers(ctx context.Context, r *round) error {
	followers := r.others(r.leader)
	free := followers[r.rng.IntN(len(followers))]
	if err := r.fillFor(ctx, r.others(r.leader, free)...); err != nil {
		return err
	}
	return r.lose(ctx, "kill")
}

// loseTwo: a standby that was there when the leader was last seen, or that was gone for long.
func loseTwo(ctx context.Context, r *round) error {
	followers := r.others(r.leader)
	n := followers[r.rng.IntN(len(followers))]
	if r.rng.IntN(2) == 0 {
		return r.lose(ctx, "kill", n)
	}
	r.tell("kill %s", n.name)
	r.kill(n)
	time.Sleep(4 * time.Second)
	return r.lose(ctx, "kill", n)
}

// copyToLeadersHost: the last commits are with two that are lost. While nobody can be
// promoted for that reason, somebody builds a follower on the leader's host from another one.
func copyToLeadersHost(ctx context.Context, r *round) error {
	followers := r.others(r.leader)
	r.rng.Shuffle(len(followers), func(i, j int) { followers[i], followers[j] = followers[j], followers[i] })
	one, behind, last := followers[0], followers[1], followers[2]
	if r.sync {
		if err := r.setRule(ctx, rule{count: 1, names: []string{one.name, behind.name}}); err != nil {
			return err
		}
		time.Sleep(time.Second) // until the proxies have seen it
	}
	var held []func()
	for _, n := range []*server{last, behind} {
		letGo, err := r.hold(ctx, []*server{n})
		if err != nil {
			return err
		}
		held = append(held, letGo)
	}
	r.tell("kill %s and %s", r.leader.name, one.name)
	r.leader.kill()
	r.kill(one)
	for _, letGo := range held {
		letGo()
	}
	return r.copyWhileBlocked(ctx, r.leader, behind)
}

// copyWhileBlocked builds a follower from another one on the host of a leader whose loss the
// proxies have seen.
func (r *round) copyWhileBlocked(ctx context.Context, lost, from *server) error {
	_ = await(ctx, *patience, func(ctx context.Context) error { // or nobody is blocked
		s, err := r.coordinator(ctx)
		if err == nil && !s.Failover.Blocked && s.Cluster.Decree.Leader == lost.node() {
			err = errors.New("not noticed yet")
		}
		return err
	})
	err := lost.copy(ctx, from)
	if err != nil { // it may have been promoted meanwhile, which spoils a backup
		err = lost.copy(ctx, from)
	}
	if err != nil {
		return err
	}
	r.tell("%s is a copy of %s", lost.name, from.name)
	r.strayed = append(r.strayed, lost)
	r.undo = append(r.undo, func(ctx context.Context) error {
		return errors.Join(lost.call(lost.name), lost.receiveBy(lost.name), lost.restart(ctx))
	})
	return errors.Join(lost.call(from.name), lost.start(ctx))
}

// shareName: a second server bears the name of the one that alone has the last commits.
func shareName(ctx context.Context, r *round) error {
	followers := r.others(r.leader)
	i := r.rng.IntN(len(followers))
	one, other := followers[i], followers[(i+1)%len(followers)]
	if r.sync {
		if err := r.setRule(ctx, rule{count: 1, names: []string{one.name, followers[(i+2)%len(followers)].name}}); err != nil {
			return err
		}
	}
	if err := errors.Join(other.call(one.name), other.restart(ctx)); err != nil {
		return err
	}
	r.doubt = fmt.Sprintf("%s and %s are both called %s", one.name, other.name, one.name)
	r.tell("%s", r.doubt)
	r.undo = append(r.undo, func(ctx context.Context) error { return errors.Join(other.call(other.name), other.restart(ctx)) })
	if err := r.streams(ctx, 3); err != nil {
		return err
	}
	time.Sleep(2 * time.Second) // until the proxies have seen it
	letGo, err := r.hold(ctx, r.others(r.leader, one))
	if err != nil {
		return err
	}
	defer letGo()
	r.tell("kill %s and %s", r.leader.name, one.name)
	err = r.end(ctx, r.leader, "kill")
	r.kill(one)
	return err
}

// streams waits until so many followers receive from the leader.
func (r *round) streams(ctx context.Context, count int) error {
	return await(ctx, *patience, func(ctx context.Context) error {
		text, err := r.leader.ask(ctx, "SELECT count(*)::text FROM pg_stat_replication WHERE state = 'streaming' AND application_name <> 'lsnproxy-stream'")
		if err == nil && text != fmt.Sprint(count) {
			err = fmt.Errorf("%s followers stream, not %d", text, count)
		}
		return err
	})
}

// outlast has a follower, or the former leader, come back when the log that it lacks is gone.
func outlast(ctx context.Context, r *round) error {
	followers := r.others(r.leader)
	n := followers[r.rng.IntN(len(followers))]
	if r.rng.IntN(2) == 0 {
		n = r.leader
		if err := r.lose(ctx, "kill"); err != nil {
			return err
		}
		r.undo = nil // it stays away
		if err := r.recover(ctx); err != nil {
			return err
		}
		if err := r.findLeader(ctx); err != nil {
			return err
		}
	} else if err := n.stop(ctx, "fast"); err != nil {
		return err
	}
	r.strayed = append(r.strayed, n)
	limits := []string{"wal_keep_size", "max_slot_wal_keep_size"}
	for _, name := range limits {
		if err := r.leader.do(ctx, "ALTER SYSTEM SET "+name+" = '1MB'"); err != nil {
			return err
		}
	}
	err := r.leader.do(ctx, "SELECT pg_reload_conf()", "SELECT pg_sleep(0.5)")
	for range 4 {
		err = errors.Join(err, r.leader.do(ctx, "SELECT pg_logical_emit_message(true, '', '')", "SELECT pg_switch_wal()", "CHECKPOINT"))
	}
	state, _ := r.leader.ask(ctx, "SELECT coalesce(string_agg(slot_name || ' ' || wal_status, ', '), 'none') FROM pg_replication_slots")
	r.tell("%s has missed what is gone; slots: %s", n.name, state)
	for _, name := range limits {
		err = errors.Join(err, r.leader.do(ctx, "ALTER SYSTEM RESET "+name))
	}
	return errors.Join(err, r.leader.do(ctx, "SELECT pg_reload_conf()"))
}

// rename gives a standby a name that was never used, in the leader's list, too.
func rename(ctx context.Context, r *round) error {
	followers := r.others(r.leader)
	n := followers[r.rng.IntN(len(followers))]
	was := n.name
	n.name = fmt.Sprintf("%s_%d", n.name[:2], r.number)
	r.tell("%s is called %s", was, n.name)
	if err := errors.Join(n.call(n.name), n.restart(ctx)); err != nil {
		return err
	}
	if r.sync {
		to := r.rule
		to.names = append(without(to.names, was), n.name)
		if err := r.setRule(ctx, to); err != nil {
			return err
		}
	}
	if err := r.streams(ctx, 3); err != nil {
		return err
	}
	time.Sleep(2 * time.Second) // until the proxies have seen it
	return r.lose(ctx, "kill")
}
