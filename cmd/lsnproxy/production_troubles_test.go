//go:build torture

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// scenario is what a round is about. do has happened when somebody else has to take the
// writes, or nobody needs to; it notes in round.undo how servers come back.
type scenario struct {
	name  string
	apply func(context.Context, *round) error
}

// Those that TestTortureProductionControl plays, too.
const (
	scenarioLeaderKilled = "the leader is killed"
	scenarioCopiedName   = "a follower is copied to the lost leader's host, name and all"
	scenarioSharedName   = "two followers have one name when the leader is lost"
)

var scenarios = []scenario{
	{scenarioLeaderKilled, loseLeaderBy("kill")},
	{"the leader freezes and thaws late", loseLeaderBy("freeze")},
	{"the leader is stopped, smart", stopSmart},
	{"the leader is stopped, fast", loseLeaderBy("fast")},
	{"the leader is stopped, immediate", loseLeaderBy("immediate")},
	{"the leader is full", exhaustLeader},
	{"followers are full when the leader is lost", exhaustFollowers},
	{"a standby is away when the leader is lost", loseLeaderAndFollower},
	{scenarioCopiedName, copyToLeadersHost},
	{scenarioSharedName, duplicateStandbyName},
	{"a server is away until its log is gone", returnAfterWALRemoved},
	{"a standby gets another name before the leader is lost", renameStandby},
}

func scenarioNamed(name string) scenario {
	return scenarios[slices.IndexFunc(scenarios, func(t scenario) bool { return t.name == name })]
}

// loseLeaderBy has the leader go in one way. Some followers may not have its last writes.
func loseLeaderBy(mode string) func(context.Context, *round) error {
	return func(ctx context.Context, r *round) error { return r.loseLeader(ctx, mode) }
}

func (r *round) loseLeader(ctx context.Context, mode string, with ...*server) error {
	release := func() {}
	if mode != "fast" { // which waits for all to have received everything
		var err error
		if release, err = r.stallFollowers(ctx, r.chooseLaggingFollowers(with)); err != nil {
			return err
		}
	}
	defer release()
	r.logf("%s %s", mode, serverNames(append([]*server{r.leader}, with...)))
	for _, n := range with {
		r.killServer(n)
	}
	return r.stopServer(ctx, r.leader, mode)
}

// chooseLaggingFollowers draws followers without which commits go on.
func (r *round) chooseLaggingFollowers(except []*server) (all []*server) {
	stalled := []string{}
	for _, n := range except {
		stalled = append(stalled, n.name)
	}
	for _, n := range r.serversExcept(append(except, r.leader)...) {
		if r.rng.IntN(2) == 0 && (!r.sync || r.rule.commitsWithout(append(stalled, n.name))) {
			stalled, all = append(stalled, n.name), append(all, n)
		}
	}
	return all
}

// stallFollowers keeps what is written from now on from followers, for a moment at least.
func (r *round) stallFollowers(ctx context.Context, all []*server) (release func(), err error) {
	var ends []func()
	release = func() {
		for _, end := range ends {
			end()
		}
	}
	if len(all) == 0 {
		return release, nil
	}
	for _, n := range all {
		end, err := n.stallReceiver(ctx)
		if err != nil {
			release()
			return nil, err
		}
		ends = append(ends, end)
	}
	r.logf("%s receive nothing", serverNames(all))
	time.Sleep(300*time.Millisecond + time.Duration(r.rng.IntN(700))*time.Millisecond)
	return release, nil
}

// killServer loses a follower's host for a while.
func (r *round) killServer(n *server) {
	n.kill()
	r.undo = append(r.undo, n.start)
}

// stopServer ends a server in one way. It comes back by itself, or when nobody else takes writes.
func (r *round) stopServer(ctx context.Context, n *server, mode string) error {
	back := r.rng.IntN(2) == 0
	start := func(ctx context.Context) error {
		if !back && len(r.outages) == 0 {
			return nil
		}
		r.logf("%s is started", n.name)
		return n.start(ctx)
	}
	switch mode {
	case "kill":
		n.kill()
	case "freeze":
		n.freeze()
		start = func(context.Context) error { r.logf("%s thaws", n.name); n.thaw(); return nil }
	default:
		if err := n.stop(ctx, mode); err != nil {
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
	r.logf("smart %s", was.name)
	if err := was.stop(ctx, "smart"); err != nil {
		return err
	}
	err := retryUntil(ctx, *stepTimeout, func(ctx context.Context) error {
		if err := r.findLeader(ctx); err != nil || r.leader != was {
			return err
		}
		return errors.New("it still leads")
	})
	if err == nil {
		r.mustRejoin = append(r.mustRejoin, was)
		return nil
	}
	r.failf("%s is stopping, and after %v: %v", was.name, *stepTimeout, err)
	return r.stopServer(ctx, was, "fast")
}

// exhaustServers has applications take all connections of servers, and the proxies lose theirs
// there, until the round puts things back.
func (r *round) exhaustServers(ctx context.Context, all ...*server) error {
	for _, n := range all {
		stop := n.exhaustConnections(ctx)
		r.undo = append(r.undo, func(context.Context) error { stop(); return nil })
		// The proxies may be quicker than the applications at first.
		if err := retryUntil(ctx, *stepTimeout, func(ctx context.Context) error {
			there, err := n.queryText(ctx, "SELECT count(pg_terminate_backend(pid))::text FROM pg_stat_activity WHERE usename = 'lsnproxy' AND backend_type = 'client backend'")
			if err == nil && there != "0" {
				err = fmt.Errorf("%s connections of the proxies", there)
			}
			return err
		}); err != nil {
			return err
		}
	}
	r.exhausted = append(r.exhausted, all...)
	r.logf("%s full", serverNames(all))
	return nil
}

// exhaustLeader: a full leader leads; there is nothing to take over.
func exhaustLeader(ctx context.Context, r *round) error {
	if err := r.exhaustServers(ctx, r.leader); err != nil {
		return err
	}
	time.Sleep(8 * time.Second) // more than twice failover.timeout
	was := r.leader
	if err := r.findLeader(ctx); err == nil && r.leader != was {
		r.failf("%s was full and lived, and %s was promoted", was.name, r.leader.name)
		r.mustRejoin = append(r.mustRejoin, was)
	}
	return nil
}

// exhaustFollowers leaves one that new sessions can go to. The others have to be looked at and
// pointed elsewhere all the same.
func exhaustFollowers(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	free := followers[r.rng.IntN(len(followers))]
	if err := r.exhaustServers(ctx, r.serversExcept(r.leader, free)...); err != nil {
		return err
	}
	return r.loseLeader(ctx, "kill")
}

// loseLeaderAndFollower: a standby that was there when the leader was last seen, or that was gone for long.
func loseLeaderAndFollower(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	n := followers[r.rng.IntN(len(followers))]
	if r.rng.IntN(2) == 0 {
		return r.loseLeader(ctx, "kill", n)
	}
	r.logf("kill %s", n.name)
	r.killServer(n)
	time.Sleep(4 * time.Second)
	return r.loseLeader(ctx, "kill", n)
}

// copyToLeadersHost: the last commits are with two that are lost. While nobody can be
// promoted for that reason, somebody builds a follower on the leader's host from another one.
func copyToLeadersHost(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	r.rng.Shuffle(len(followers), func(i, j int) { followers[i], followers[j] = followers[j], followers[i] })
	one, behind, last := followers[0], followers[1], followers[2]
	if r.sync {
		if err := r.setSyncRule(ctx, syncRule{count: 1, names: []string{one.name, behind.name}}); err != nil {
			return err
		}
		time.Sleep(time.Second) // until the proxies have seen it
	}
	var held []func()
	for _, n := range []*server{last, behind} {
		release, err := r.stallFollowers(ctx, []*server{n})
		if err != nil {
			return err
		}
		held = append(held, release)
	}
	r.logf("kill %s and %s", r.leader.name, one.name)
	r.leader.kill()
	r.killServer(one)
	for _, release := range held {
		release()
	}
	return r.copyWhileBlocked(ctx, r.leader, behind)
}

// copyWhileBlocked builds a follower from another one on the host of a leader whose loss the
// proxies have seen.
func (r *round) copyWhileBlocked(ctx context.Context, lost, from *server) error {
	_ = retryUntil(ctx, *stepTimeout, func(ctx context.Context) error { // or nobody is blocked
		s, err := r.coordinatorStatus(ctx)
		if err == nil && !s.Failover.Blocked && s.Cluster.Decree.Leader == lost.nodeAddress() {
			err = errors.New("not noticed yet")
		}
		return err
	})
	err := lost.copyFrom(ctx, from)
	if err != nil { // it may have been promoted meanwhile, which spoils a backup
		err = lost.copyFrom(ctx, from)
	}
	if err != nil {
		return err
	}
	r.logf("%s is a copy of %s", lost.name, from.name)
	r.mustRejoin = append(r.mustRejoin, lost)
	r.undo = append(r.undo, func(ctx context.Context) error {
		return errors.Join(lost.setClusterName(lost.name), lost.setSlotName(lost.name), lost.restart(ctx))
	})
	return errors.Join(lost.setClusterName(from.name), lost.start(ctx))
}

// duplicateStandbyName: a second server bears the name of the one that alone has the last commits.
func duplicateStandbyName(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	i := r.rng.IntN(len(followers))
	one, other := followers[i], followers[(i+1)%len(followers)]
	if r.sync {
		if err := r.setSyncRule(ctx, syncRule{count: 1, names: []string{one.name, followers[(i+2)%len(followers)].name}}); err != nil {
			return err
		}
	}
	if err := errors.Join(other.setClusterName(one.name), other.restart(ctx)); err != nil {
		return err
	}
	r.ambiguity = fmt.Sprintf("%s and %s are both called %s", one.name, other.name, one.name)
	r.logf("%s", r.ambiguity)
	r.undo = append(r.undo, func(ctx context.Context) error {
		return errors.Join(other.setClusterName(other.name), other.restart(ctx))
	})
	if err := r.awaitStreaming(ctx, 3); err != nil {
		return err
	}
	time.Sleep(2 * time.Second) // until the proxies have seen it
	release, err := r.stallFollowers(ctx, r.serversExcept(r.leader, one))
	if err != nil {
		return err
	}
	defer release()
	r.logf("kill %s and %s", r.leader.name, one.name)
	err = r.stopServer(ctx, r.leader, "kill")
	r.killServer(one)
	return err
}

// awaitStreaming waits until so many followers receive from the leader.
func (r *round) awaitStreaming(ctx context.Context, count int) error {
	return retryUntil(ctx, *stepTimeout, func(ctx context.Context) error {
		text, err := r.leader.queryText(ctx, "SELECT count(*)::text FROM pg_stat_replication WHERE state = 'streaming' AND application_name <> 'lsnproxy-stream'")
		if err == nil && text != fmt.Sprint(count) {
			err = fmt.Errorf("%s followers stream, not %d", text, count)
		}
		return err
	})
}

// returnAfterWALRemoved has a follower, or the former leader, come back when the log that it lacks is gone.
func returnAfterWALRemoved(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	n := followers[r.rng.IntN(len(followers))]
	if r.rng.IntN(2) == 0 {
		n = r.leader
		if err := r.loseLeader(ctx, "kill"); err != nil {
			return err
		}
		r.undo = nil // it stays away
		if err := r.awaitRecovery(ctx); err != nil {
			return err
		}
		if err := r.findLeader(ctx); err != nil {
			return err
		}
	} else if err := n.stop(ctx, "fast"); err != nil {
		return err
	}
	r.mustRejoin = append(r.mustRejoin, n)
	limits := []string{"wal_keep_size", "max_slot_wal_keep_size"}
	for _, name := range limits {
		if err := r.leader.execSQL(ctx, "ALTER SYSTEM SET "+name+" = '1MB'"); err != nil {
			return err
		}
	}
	err := r.leader.execSQL(ctx, "SELECT pg_reload_conf()", "SELECT pg_sleep(0.5)")
	for range 4 {
		err = errors.Join(err, r.leader.execSQL(ctx, "SELECT pg_logical_emit_message(true, '', '')", "SELECT pg_switch_wal()", "CHECKPOINT"))
	}
	state, _ := r.leader.queryText(ctx, "SELECT coalesce(string_agg(slot_name || ' ' || wal_status, ', '), 'none') FROM pg_replication_slots")
	r.logf("%s has missed what is gone; slots: %s", n.name, state)
	for _, name := range limits {
		err = errors.Join(err, r.leader.execSQL(ctx, "ALTER SYSTEM RESET "+name))
	}
	return errors.Join(err, r.leader.execSQL(ctx, "SELECT pg_reload_conf()"))
}

// renameStandby gives a standby a name that was never used, in the leader's list, too.
func renameStandby(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	n := followers[r.rng.IntN(len(followers))]
	was := n.name
	n.name = fmt.Sprintf("%s_%d", n.name[:2], r.number)
	r.logf("%s is called %s", was, n.name)
	if err := errors.Join(n.setClusterName(n.name), n.restart(ctx)); err != nil {
		return err
	}
	if r.sync {
		to := r.rule
		to.names = append(without(to.names, was), n.name)
		if err := r.setSyncRule(ctx, to); err != nil {
			return err
		}
	}
	if err := r.awaitStreaming(ctx, 3); err != nil {
		return err
	}
	time.Sleep(2 * time.Second) // until the proxies have seen it
	return r.loseLeader(ctx, "kill")
}
