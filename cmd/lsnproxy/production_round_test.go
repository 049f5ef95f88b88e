//go:build torture

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/demo"
)

// prepare waits until the site is healthy and sets this round's synchronous_standby_names.
func (r *round) prepare(ctx context.Context) error {
	if err := r.awaitHealthy(ctx); err != nil {
		return fmt.Errorf("not healthy at the start: %w", err)
	}
	if err := r.findLeader(ctx); err != nil {
		return err
	}
	if r.sync {
		r.rule = r.randomSyncRule()
		if err := r.setSyncRule(ctx, r.rule); err != nil {
			return err
		}
	}
	conn, err := pgx.Connect(ctx, r.clientURL(0))
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	_, err = conn.Exec(ctx, "CREATE TABLE IF NOT EXISTS probe (at timestamptz DEFAULT now())")
	return err
}

// clientURL returns the application's connection URL for proxy i.
func (r *round) clientURL(i int) string {
	return "postgres://app:secret@" + r.proxies.Members[i].ClientAddr + "/app?sslmode=disable"
}

// randomSyncRule returns a random rule that puts each commit on a standby but does not need all
// listed standbys. An unlisted standby may come first in the proxies' nodes.
func (r *round) randomSyncRule() syncRule {
	var others []string
	for _, n := range r.serversExcept(r.leader) {
		others = append(others, n.name)
	}
	r.rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	switch r.rng.IntN(5) {
	case 0:
		return syncRule{first: true, count: 1, names: others[:2]}
	case 1:
		return syncRule{count: 1, names: others[:2]}
	case 2:
		return syncRule{count: 2, names: others}
	case 3:
		return syncRule{count: 1, names: append(others, r.leader.name)}
	default:
		return syncRule{count: 1, names: others}
	}
}

func (r *round) setSyncRule(ctx context.Context, to syncRule) error {
	r.rule = to
	return r.leader.execSQL(ctx, "ALTER SYSTEM SET synchronous_standby_names = '"+to.String()+"'", "SELECT pg_reload_conf()")
}

// runScenario applies the scenario, waits for recovery and repairs the site, while the workload
// runs.
func (r *round) runScenario(ctx context.Context) error {
	r.began = time.Now()
	time.Sleep(time.Second) // let each session write a few times
	if err := r.scenario.apply(ctx, r); err != nil {
		return fmt.Errorf("%s: %w", r.scenario.name, err)
	}
	if err := r.awaitRecovery(ctx); err != nil {
		return err
	}
	time.Sleep(time.Duration(r.rng.IntN(3000)) * time.Millisecond) // failed servers may return late
	if err := r.undoFaults(ctx); err != nil {
		return err
	}
	if err := r.repairFollowers(ctx); err != nil {
		return err
	}
	time.Sleep(time.Second) // let all sessions learn the outcome of their writes
	return nil
}

// awaitRecovery waits until writes work again. If they do not, it records the outage, undoes the
// faults and waits again.
func (r *round) awaitRecovery(ctx context.Context) error {
	began := time.Now()
	for blocked := 0; ; {
		err := r.checkWritable(ctx)
		if err == nil {
			r.downtimes = append(r.downtimes, time.Since(began).Round(100*time.Millisecond))
			r.logf("writable after %v", time.Since(began).Round(100*time.Millisecond))
			return nil
		}
		if s, _ := r.coordinatorStatus(ctx); s.Failover != nil && s.Failover.Blocked {
			blocked++
		} else {
			blocked = 0
		}
		if blocked > 1 || time.Since(began) > *stepTimeout || ctx.Err() != nil {
			r.logf("nobody takes writes: %v", err)
			break
		}
	}
	r.outages = append(r.outages, r.inspectOutage(ctx, time.Since(began)))
	if err := r.undoFaults(ctx); err != nil {
		return err
	}
	err := retryUntil(ctx, *stepTimeout/2, r.checkWritable)
	if err != nil { // a new leader may need standbys that must rejoin first
		err = r.repairFollowers(ctx)
	}
	if err == nil {
		err = retryUntil(ctx, *stepTimeout, r.checkWritable)
	}
	if err != nil {
		return fmt.Errorf("nobody takes writes, and every server was started again: %w", err)
	}
	r.logf("writable again")
	return nil
}

// checkWritable writes through each proxy in a new session.
func (r *round) checkWritable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for i, m := range r.proxies.Members {
		conn, err := pgx.Connect(ctx, r.clientURL(i))
		if err == nil {
			_, err = conn.Exec(ctx, "INSERT INTO probe DEFAULT VALUES")
			_ = conn.Close(context.WithoutCancel(ctx))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", m.ID, err)
		}
	}
	return nil
}

// coordinatorStatus returns the status of the coordinator.
func (r *round) coordinatorStatus(ctx context.Context) (s admin.Status, err error) {
	for _, m := range r.proxies.Members {
		if s, err = m.Status(ctx); err == nil && s.Failover != nil && s.Failover.Coordinates {
			return s, nil
		}
	}
	return admin.Status{}, errors.New("no proxy coordinates")
}

// inspectOutage records which servers are alive during an outage and which rows they have.
func (r *round) inspectOutage(ctx context.Context, lasted time.Duration) outage {
	o := outage{at: time.Since(r.began), duration: lasted, ambiguity: r.ambiguity, formerLeader: r.leader.name, rule: r.rule, alive: make(map[string]rowVersions)}
	s, err := r.coordinatorStatus(ctx)
	o.proxyStatus = fmt.Sprint(err)
	if err == nil {
		o.proxyStatus = fmt.Sprintf("%s, blocked %v: %s", s.Failover.Phase, s.Failover.Blocked, s.Failover.Why)
	}
	for _, n := range r.servers {
		following, err := n.queryText(ctx, "SELECT pg_is_in_recovery()::text")
		if err != nil {
			continue
		}
		if following == "false" {
			if s.Cluster != nil && s.Cluster.Decree.Leader == n.nodeAddress() {
				text, _ := n.queryText(ctx, "SHOW synchronous_standby_names")
				o.leader, o.rule, o.lockedOut = n.name, parseSyncRule(text), r.findLockedOutProxy(ctx, n)
			}
			continue
		}
		_ = retryUntil(ctx, 5*time.Second, func(ctx context.Context) error { // let the follower replay all WAL that it has received
			done, err := n.queryText(ctx, "SELECT (pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn())::text")
			if err == nil && done != "true" {
				err = errors.New("still replaying")
			}
			return err
		})
		if now, err := readRowVersions(ctx, n.url("postgres", "app")); err == nil {
			o.alive[n.name] = now
		}
	}
	r.logf("outage of %v, rule %s, leader %q, alive: %d followers, doubt %q, no place for %q; %s",
		lasted.Round(time.Second), o.rule, o.leader, len(o.alive), o.ambiguity, o.lockedOut, o.proxyStatus)
	return o
}

// undoFaults runs the undo functions in reverse order.
func (r *round) undoFaults(ctx context.Context) error {
	for _, undo := range slices.Backward(r.undo) {
		if err := undo(ctx); err != nil {
			return fmt.Errorf("undo: %w", err)
		}
	}
	r.undo, r.ambiguity, r.exhausted = nil, "", nil
	return nil
}

func (r *round) findLeader(ctx context.Context) error {
	return retryUntil(ctx, *stepTimeout, func(ctx context.Context) error {
		s, err := r.proxies.Status(ctx)
		if err != nil {
			return err
		}
		r.leader = r.serverAt(s.Cluster.Decree.Leader)
		if r.leader == nil {
			return errors.New("nobody leads")
		}
		return nil
	})
}

// repairFollowers makes every server follow the leader, with `lsnproxy rejoin` where necessary. If
// that command fails, it records a failure and rebuilds the server from a base backup.
func (r *round) repairFollowers(ctx context.Context) error {
	before := r.leader
	if err := r.findLeader(ctx); err != nil {
		return err
	}
	if before != r.leader {
		r.mustRejoin = append(r.mustRejoin, before)
	}
	defer func() { r.mustRejoin = nil }()
	for _, n := range r.serversExcept(r.leader) {
		if !containsServer(r.mustRejoin, n) && retryUntil(ctx, 20*time.Second, func(ctx context.Context) error { return r.checkFollows(ctx, n) }) == nil {
			continue
		}
		err := r.runRejoin(ctx, n)
		if err == nil {
			err = retryUntil(ctx, *stepTimeout, func(ctx context.Context) error { return r.checkFollows(ctx, n) })
		}
		if err == nil {
			continue
		}
		r.failf("lsnproxy rejoin of %s to %s: %v\nits log ends: %s\nand the leader's: %s", n.name, r.leader.name, err, n.logTail(), r.leader.logTail())
		if err := n.initFollower(ctx, r.leader); err != nil {
			return err
		}
	}
	if err := r.awaitHealthy(ctx); err != nil {
		return fmt.Errorf("not healthy at the end: %w", err)
	}
	for _, n := range r.servers {
		if kept, _ := filepath.Glob(n.data + ".2*"); len(kept) > 1 { // the names of saved directories end in a timestamp
			r.failf("%d saved data directories of %s are kept", len(kept), n.name)
		}
	}
	return nil
}

// runRejoin runs `lsnproxy rejoin` for a server as the manual describes.
func (r *round) runRejoin(ctx context.Context, n *server) error {
	ctx, cancel := context.WithTimeout(ctx, 3**stepTimeout)
	defer cancel()
	output, err := r.runProgram(ctx, r.program, "rejoin", "--data", n.data, "--source", "host="+r.leader.address+" user=rewind", "--pg-bin", r.bin)
	r.logf("rejoin of %s to %s: well %v\n      %s", n.name, r.leader.name, err == nil, strings.ReplaceAll(strings.TrimSpace(output), "\n", "\n      "))
	return err
}

// checkFollows returns an error unless the server streams from the leader under its own name and
// the proxies use it.
func (r *round) checkFollows(ctx context.Context, n *server) error {
	called, err := n.queryText(ctx, "SHOW cluster_name")
	if err != nil {
		return err
	}
	if called != n.name {
		return fmt.Errorf("%s calls itself %s", n.name, called)
	}
	streams, err := r.leader.queryText(ctx, "SELECT count(*)::text FROM pg_stat_replication WHERE state = 'streaming' AND application_name = '"+n.name+"'")
	if err == nil && streams != "1" {
		err = fmt.Errorf("%s standbys called %s stream from %s", streams, n.name, r.leader.name)
	}
	if err != nil {
		return err
	}
	s, err := r.proxies.Status(ctx) // a diverged follower also streams briefly, so check the proxies too
	if err == nil && !slices.ContainsFunc(s.Nodes, func(x admin.NodeStatus) bool { return x.Address == n.nodeAddress() && x.State == "usable" }) {
		err = fmt.Errorf("%s streams, and the proxies do not use it", n.name)
	}
	return err
}

// findLockedOutProxy returns the ID of a proxy that has no connection to a new leader whose
// connection slots are exhausted, or "" if there is none. Writes through such a proxy cannot work.
// This does not excuse an outage with an unchanged leader, to which the proxies must have kept
// their connections.
func (r *round) findLockedOutProxy(ctx context.Context, n *server) string {
	if n == r.leader || !containsServer(r.exhausted, n) {
		return ""
	}
	for _, m := range r.proxies.Members {
		pools, err := fetchPools(ctx, m)
		if err == nil && !slices.ContainsFunc(pools, func(p poolRow) bool { return p.Node == n.nodeAddress() && p.Open != "0" }) {
			return m.ID
		}
	}
	return ""
}

// poolRow is a row of /show/pools.
type poolRow struct{ Node, Open string }

func fetchPools(ctx context.Context, m *demo.Member) (all []poolRow, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.HTTPAddr+"/show/pools", nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return all, json.NewDecoder(response.Body).Decode(&all)
}

// saveLogs copies the logs of servers and proxies to the test's artifact directory.
func (r *round) saveLogs() {
	dir := filepath.Join(r.t.ArtifactDir(), fmt.Sprintf("round-%d", r.number))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		r.t.Log(err)
	}
	for _, pattern := range []string{"*.log", "proxies/*.log", "n?/rejoin.log"} {
		logs, _ := filepath.Glob(filepath.Join(r.dir, pattern)) // the patterns are valid
		for _, log := range logs {
			text, err := os.ReadFile(log)
			name, _ := filepath.Rel(r.dir, log)
			if err = errors.Join(err, os.WriteFile(filepath.Join(dir, strings.ReplaceAll(name, "/", "-")), text, 0o644)); err != nil {
				r.t.Log(err)
			}
		}
	}
}
