//go:build torture

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// scenario is the fault of one round. apply returns once the fault is in place, and adds the
// functions that bring servers back to round.undo.
type scenario struct {
	name  string
	apply func(context.Context, *round) error
}

// Names of the scenarios that TestTortureProductionControl also runs.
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
	{"a server is down until its WAL is removed", returnAfterWALRemoved},
	{"a standby gets another name before the leader is lost", renameStandby},
}

func scenarioNamed(name string) scenario {
	return scenarios[slices.IndexFunc(scenarios, func(t scenario) bool { return t.name == name })]
}

// loseLeaderBy returns a scenario that stops the leader in the given mode. Some followers may lack
// the last writes.
func loseLeaderBy(mode string) func(context.Context, *round) error {
	return func(ctx context.Context, r *round) error { return r.loseLeader(ctx, mode) }
}

func (r *round) loseLeader(ctx context.Context, mode string, with ...*server) error {
	release := func() {}
	if mode != "fast" { // a fast shutdown waits until all followers have received all WAL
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

// chooseLaggingFollowers picks random followers that can be stalled without blocking commits.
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

// stallFollowers stops the followers from receiving WAL, and waits a moment so that they fall
// behind.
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

// killServer kills a follower and schedules its restart.
func (r *round) killServer(n *server) {
	n.kill()
	r.undo = append(r.undo, n.start)
}

// stopServer kills, freezes or shuts down a server and schedules its return. A frozen server always
// returns. Otherwise the server returns after an outage, or else in half of the rounds.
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

// stopSmart starts a smart shutdown of the leader, which then refuses new sessions and waits for
// existing ones. The proxies' connections would never end, and a client that needs a new connection
// could not write, so the leader must be replaced.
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

// exhaustServers takes all connection slots of the servers and terminates the proxies' own
// connections there, until undoFaults runs.
func (r *round) exhaustServers(ctx context.Context, all ...*server) error {
	for _, n := range all {
		stop := n.exhaustConnections(ctx)
		r.undo = append(r.undo, func(context.Context) error { stop(); return nil })
		// The proxies may reconnect before the freed slots are taken, so repeat.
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

// exhaustLeader checks that a leader without free connection slots is not replaced.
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

// exhaustFollowers kills the leader while all but one follower have no free connection slots. The
// coordinator must still inspect and repoint those followers.
func exhaustFollowers(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	free := followers[r.rng.IntN(len(followers))]
	if err := r.exhaustServers(ctx, r.serversExcept(r.leader, free)...); err != nil {
		return err
	}
	return r.loseLeader(ctx, "kill")
}

// loseLeaderAndFollower kills a follower either together with the leader or some seconds earlier.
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

// copyToLeadersHost kills the only two servers that have the last commits. While that blocks the
// failover, it builds a follower on the leader's host from a lagging follower.
func copyToLeadersHost(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	r.rng.Shuffle(len(followers), func(i, j int) { followers[i], followers[j] = followers[j], followers[i] })
	one, behind, last := followers[0], followers[1], followers[2]
	if r.sync {
		if err := r.setSyncRule(ctx, syncRule{count: 1, names: []string{one.name, behind.name}}); err != nil {
			return err
		}
		time.Sleep(time.Second) // let the proxies see the new rule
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

// copyWhileBlocked waits until the proxies have noticed the loss of the leader, then builds a copy
// of the follower from on the lost leader's host.
func (r *round) copyWhileBlocked(ctx context.Context, lost, from *server) error {
	_ = retryUntil(ctx, *stepTimeout, func(ctx context.Context) error { // the copy is made even if the failover is not blocked
		s, err := r.coordinatorStatus(ctx)
		if err == nil && !s.Failover.Blocked && s.Cluster.Decree.Leader == lost.nodeAddress() {
			err = errors.New("not noticed yet")
		}
		return err
	})
	err := lost.copyFrom(ctx, from)
	if err != nil { // a promotion during the backup makes it fail, so retry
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

// duplicateStandbyName gives a second follower the name of the only follower that has the last
// commits, then kills that follower and the leader.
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
	time.Sleep(2 * time.Second) // let the proxies see the duplicate name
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

// awaitStreaming waits until count followers stream from the leader.
func (r *round) awaitStreaming(ctx context.Context, count int) error {
	return retryUntil(ctx, *stepTimeout, func(ctx context.Context) error {
		text, err := r.leader.queryText(ctx, "SELECT count(*)::text FROM pg_stat_replication WHERE state = 'streaming' AND application_name <> 'lsnproxy-stream'")
		if err == nil && text != fmt.Sprint(count) {
			err = fmt.Errorf("%s followers stream, not %d", text, count)
		}
		return err
	})
}

// returnAfterWALRemoved keeps a follower or the former leader down until the leader has removed the
// WAL that it needs.
func returnAfterWALRemoved(ctx context.Context, r *round) error {
	followers := r.serversExcept(r.leader)
	n := followers[r.rng.IntN(len(followers))]
	if r.rng.IntN(2) == 0 {
		n = r.leader
		if err := r.loseLeader(ctx, "kill"); err != nil {
			return err
		}
		r.undo = nil // do not restart the former leader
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
	r.logf("%s needs WAL that was removed; slots: %s", n.name, state)
	for _, name := range limits {
		err = errors.Join(err, r.leader.execSQL(ctx, "ALTER SYSTEM RESET "+name))
	}
	return errors.Join(err, r.leader.execSQL(ctx, "SELECT pg_reload_conf()"))
}

// renameStandby gives a standby a new name, also in synchronous_standby_names, then kills the
// leader.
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
	time.Sleep(2 * time.Second) // let the proxies see the new name
	return r.loseLeader(ctx, "kill")
}
