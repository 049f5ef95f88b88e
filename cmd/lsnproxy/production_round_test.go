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

// ready waits until all is well, and sets the rule for commits of this round.
func (r *round) ready(ctx context.Context) error {
	if err := r.whole(ctx); err != nil {
		return fmt.Errorf("not whole at first: %w", err)
	}
	if err := r.findLeader(ctx); err != nil {
		return err
	}
	if r.sync {
		r.rule = r.drawRule()
		if err := r.setRule(ctx, r.rule); err != nil {
			return err
		}
	}
	conn, err := pgx.Connect(ctx, r.client(0))
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	_, err = conn.Exec(ctx, "CREATE TABLE IF NOT EXISTS probe (at timestamptz DEFAULT now())")
	return err
}

// client is how an application reaches a proxy.
func (r *round) client(i int) string {
	return "postgres://app:secret@" + r.proxies.Members[i].ClientAddr + "/app?sslmode=disable"
}

// drawRule draws one by which each commit is with a standby, and that does not need all
// that it lists. Who is not listed may well come first among the proxies' nodes.
func (r *round) drawRule() rule {
	var others []string
	for _, n := range r.others(r.leader) {
		others = append(others, n.name)
	}
	r.rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	switch r.rng.IntN(5) {
	case 0:
		return rule{first: true, count: 1, names: others[:2]}
	case 1:
		return rule{count: 1, names: others[:2]}
	case 2:
		return rule{count: 2, names: others}
	case 3:
		return rule{count: 1, names: append(others, r.leader.name)}
	default:
		return rule{count: 1, names: others}
	}
}

func (r *round) setRule(ctx context.Context, to rule) error {
	r.rule = to
	return r.leader.do(ctx, "ALTER SYSTEM SET synchronous_standby_names = '"+to.String()+"'", "SELECT pg_reload_conf()")
}

// happen is the round itself, beside the workload.
func (r *round) happen(ctx context.Context) error {
	r.began = time.Now()
	time.Sleep(time.Second) // a few writes of each session
	if err := r.trouble.do(ctx, r); err != nil {
		return fmt.Errorf("%s: %w", r.trouble.name, err)
	}
	if err := r.recover(ctx); err != nil {
		return err
	}
	time.Sleep(time.Duration(r.rng.IntN(3000)) * time.Millisecond) // what comes back may come late
	if err := r.putBack(ctx); err != nil {
		return err
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	time.Sleep(time.Second) // so that everybody has learnt what became of it
	return nil
}

// recover waits until somebody takes writes. If nobody does, the servers are looked at,
// and then what was done to them is undone.
func (r *round) recover(ctx context.Context) error {
	began := time.Now()
	for blocked := 0; ; {
		err := r.writable(ctx)
		if err == nil {
			r.gaps = append(r.gaps, time.Since(began).Round(100*time.Millisecond))
			r.tell("writable after %v", time.Since(began).Round(100*time.Millisecond))
			return nil
		}
		if s, _ := r.coordinator(ctx); s.Failover != nil && s.Failover.Blocked {
			blocked++
		} else {
			blocked = 0
		}
		if blocked > 1 || time.Since(began) > *patience || ctx.Err() != nil {
			r.tell("nobody takes writes: %v", err)
			break
		}
	}
	r.outages = append(r.outages, r.look(ctx, time.Since(began)))
	if err := r.putBack(ctx); err != nil {
		return err
	}
	err := await(ctx, *patience/2, r.writable)
	if err != nil { // a new leader may need standbys that have to rejoin first
		err = r.mend(ctx)
	}
	if err == nil {
		err = await(ctx, *patience, r.writable)
	}
	if err != nil {
		return fmt.Errorf("nobody takes writes, and every server was started again: %w", err)
	}
	r.tell("writable again")
	return nil
}

// writable has a new session write through each proxy.
func (r *round) writable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for i, m := range r.proxies.Members {
		conn, err := pgx.Connect(ctx, r.client(i))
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

// coordinator is what the proxy says that looks after the leader.
func (r *round) coordinator(ctx context.Context) (s admin.Status, err error) {
	for _, m := range r.proxies.Members {
		if s, err = m.Status(ctx); err == nil && s.Failover != nil && s.Failover.Coordinates {
			return s, nil
		}
	}
	return admin.Status{}, errors.New("no proxy coordinates")
}

// look tells who is there in an outage, and what they have.
func (r *round) look(ctx context.Context, lasted time.Duration) outage {
	o := outage{at: time.Since(r.began), lasted: lasted, doubt: r.doubt, lost: r.leader.name, rule: r.rule, alive: make(map[string]content)}
	s, err := r.coordinator(ctx)
	if o.said = fmt.Sprint(err); err == nil {
		o.said = fmt.Sprintf("%s, blocked %v: %s", s.Failover.Phase, s.Failover.Blocked, s.Failover.Why)
	}
	for _, n := range r.servers {
		following, err := n.ask(ctx, "SELECT pg_is_in_recovery()::text")
		if err != nil {
			continue
		}
		if following == "false" {
			if s.Cluster != nil && s.Cluster.Decree.Leader == n.node() {
				text, _ := n.ask(ctx, "SHOW synchronous_standby_names")
				o.leader, o.rule, o.shutOut = n.name, ruleOf(text), r.shutOut(ctx, n)
			}
			continue
		}
		_ = await(ctx, 5*time.Second, func(ctx context.Context) error { // what it has received
			done, err := n.ask(ctx, "SELECT (pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn())::text")
			if err == nil && done != "true" {
				err = errors.New("still replaying")
			}
			return err
		})
		if now, err := readContent(ctx, n.url("postgres", "app")); err == nil {
			o.alive[n.name] = now
		}
	}
	r.tell("outage of %v, rule %s, leader %q, alive: %d followers, doubt %q, no place for %q; %s",
		lasted.Round(time.Second), o.rule, o.leader, len(o.alive), o.doubt, o.shutOut, o.said)
	return o
}

// putBack undoes what was done to servers, the last first.
func (r *round) putBack(ctx context.Context) error {
	for _, undo := range slices.Backward(r.undo) {
		if err := undo(ctx); err != nil {
			return fmt.Errorf("undo: %w", err)
		}
	}
	r.undo, r.doubt, r.filled = nil, "", nil
	return nil
}

func (r *round) findLeader(ctx context.Context) error {
	return await(ctx, *patience, func(ctx context.Context) error {
		s, err := r.proxies.Status(ctx)
		if err != nil {
			return err
		}
		if r.leader = r.at(s.Cluster.Decree.Leader); r.leader == nil {
			return errors.New("nobody leads")
		}
		return nil
	})
}

// mend has every server follow the leader, by the command in the docs where it does not do
// so by itself. Where that does not help it is noted, and done by hand.
func (r *round) mend(ctx context.Context) error {
	before := r.leader
	if err := r.findLeader(ctx); err != nil {
		return err
	}
	if before != r.leader {
		r.strayed = append(r.strayed, before)
	}
	defer func() { r.strayed = nil }()
	for _, n := range r.others(r.leader) {
		if !has(r.strayed, n) && await(ctx, 20*time.Second, func(ctx context.Context) error { return r.follows(ctx, n) }) == nil {
			continue
		}
		err := r.rejoin(ctx, n)
		if err == nil {
			err = await(ctx, *patience, func(ctx context.Context) error { return r.follows(ctx, n) })
		}
		if err == nil {
			continue
		}
		r.fault("lsnproxy rejoin of %s to %s: %v\nits log ends: %s\nand the leader's: %s", n.name, r.leader.name, err, n.lastWords(), r.leader.lastWords())
		if err := n.join(ctx, r.leader); err != nil {
			return err
		}
	}
	if err := r.whole(ctx); err != nil {
		return fmt.Errorf("not whole at the end: %w", err)
	}
	for _, n := range r.servers {
		if kept, _ := filepath.Glob(n.data + ".2*"); len(kept) > 1 { // the time is in their names
			r.fault("%d former folders of %s are kept", len(kept), n.name)
		}
	}
	return nil
}

// rejoin is the command in the docs, on the server's host.
func (r *round) rejoin(ctx context.Context, n *server) error {
	ctx, cancel := context.WithTimeout(ctx, 3**patience)
	defer cancel()
	said, err := r.run(ctx, r.program, "rejoin", "--data", n.data, "--source", "host="+r.leader.address+" user=rewind", "--pg-bin", r.bin)
	r.tell("rejoin of %s to %s: well %v\n      %s", n.name, r.leader.name, err == nil, strings.ReplaceAll(strings.TrimSpace(said), "\n", "\n      "))
	return err
}

// follows reports whether a server streams from the leader under its own name.
func (r *round) follows(ctx context.Context, n *server) error {
	called, err := n.ask(ctx, "SHOW cluster_name")
	if err != nil {
		return err
	}
	if called != n.name {
		return fmt.Errorf("%s calls itself %s", n.name, called)
	}
	streams, err := r.leader.ask(ctx, "SELECT count(*)::text FROM pg_stat_replication WHERE state = 'streaming' AND application_name = '"+n.name+"'")
	if err == nil && streams != "1" {
		err = fmt.Errorf("%s standbys called %s stream from %s", streams, n.name, r.leader.name)
	}
	if err != nil {
		return err
	}
	s, err := r.proxies.Status(ctx) // one that has more than the leader streams for a moment, again and again
	if err == nil && !slices.ContainsFunc(s.Nodes, func(x admin.NodeStatus) bool { return x.Address == n.node() && x.State == "usable" }) {
		err = fmt.Errorf("%s streams, and the proxies do not use it", n.name)
	}
	return err
}

// shutOut names a proxy that has no connection to a new leader of which applications hold all; ""
// if there is none. Nobody can write through that. To one that led before it had some, and is to
// have kept them.
func (r *round) shutOut(ctx context.Context, n *server) string {
	if n == r.leader || !has(r.filled, n) {
		return ""
	}
	for _, m := range r.proxies.Members {
		pools, err := fetchPools(ctx, m)
		if err == nil && !slices.ContainsFunc(pools, func(p poolOf) bool { return p.Node == n.node() && p.Open != "0" }) {
			return m.ID
		}
	}
	return ""
}

// PoolFor is what a proxy holds of connections to a server.
type poolOf struct{ Node, Open string }

func fetchPools(ctx context.Context, m *demo.Member) (all []poolOf, err error) {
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

// keepLogs copies what servers and proxies have said to where go test keeps artifacts.
func (r *round) keepLogs() {
	folder := filepath.Join(r.t.ArtifactDir(), fmt.Sprintf("round-%d", r.number))
	if err := os.MkdirAll(folder, 0o755); err != nil {
		r.t.Log(err)
	}
	for _, pattern := range []string{"*.log", "proxies/*.log", "n?/rejoin.log"} {
		logs, _ := filepath.Glob(filepath.Join(r.dir, pattern)) // the patterns are well formed
		for _, log := range logs {
			text, err := os.ReadFile(log)
			name, _ := filepath.Rel(r.dir, log)
			if err = errors.Join(err, os.WriteFile(filepath.Join(folder, strings.ReplaceAll(name, "/", "-")), text, 0o644)); err != nil {
				r.t.Log(err)
			}
		}
	}
}
