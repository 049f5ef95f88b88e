package oracle

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// probeTable is empty and never changes.
const probeTable = "public.probe"

// Limits on the reads through the proxy after one change.
const (
	maxChangedReads   = 30
	maxUnchangedReads = 10
)

// database plays the rounds in one database.
type database struct {
	*workload
	run  *run
	name string
	// The changes have their own random numbers, so that they do not depend on any answer.
	changeRand, readRand *rand.Rand

	proxied, direct []*session // by client
	answers         []string   // the leader's latest answer to each read
	replayed        []string   // the answers when replay stopped
	history         []statement
	roundStart      int // the length of history when replay stopped
	failed          bool
}

// statement is a change that has been made.
type statement struct {
	sql    string
	direct bool // it bypassed the proxy
	failed bool
}

func newDatabase(r *run, index int) *database {
	d := &database{run: r, name: fmt.Sprint(r.Prefix, index)}
	d.changeRand, d.readRand = rand.New(rand.NewPCG(r.Seed, uint64(2*index))), rand.New(rand.NewPCG(r.Seed, uint64(2*index+1)))
	d.workload = generateWorkload(d.changeRand, d.name)
	// Each database starts at another part of the same order, so that a short run has every kind of DDL.
	order := shuffled(rand.New(rand.NewPCG(r.Seed, r.Seed)), slices.Sorted(slices.Values(d.ddl.kinds)))
	d.ddl.undealt = order[index*r.Rounds%len(order):]
	return d
}

func (d *database) createSQL() string {
	return "CREATE DATABASE " + d.name + " TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"
}

func (d *database) createSchema(ctx context.Context) error {
	s, err := d.run.connect(ctx, d.run.Leader, d.name, d.clients[0])
	if err != nil {
		return err
	}
	for _, sql := range d.setup {
		if err := s.exec(ctx, sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

func (d *database) connectClients(ctx context.Context) error {
	for _, l := range d.clients {
		direct, err := d.run.connect(ctx, d.run.Leader, d.name, l)
		if err != nil {
			return err
		}
		proxied, err := d.run.connect(ctx, d.run.Proxy, d.name, l)
		if err != nil {
			return err
		}
		if err := proxied.exec(ctx, d.run.ReaderSetup); err != nil {
			return err
		}
		d.direct, d.proxied = append(d.direct, direct), append(d.proxied, proxied)
	}
	// A backend's first temporary table creates a schema, which would hide the DDL beside it.
	for _, s := range []*session{d.direct[0], d.proxied[0]} {
		if err := s.exec(ctx, temporaryTableSQL); err != nil {
			return err
		}
	}
	return d.askLeader(ctx)
}

// awaitCatalog waits until the proxy has loaded the database's definitions, and has released the
// connection on which DDL ran.
func (d *database) awaitCatalog(ctx context.Context) error {
	var node string
	if err := Poll(ctx, "the proxy to load the catalog", func() (bool, error) {
		if err := d.unpin(ctx, d.proxied[0]); err != nil {
			return false, err
		}
		_, err := d.proxied[0].ask(ctx, simpleForm, "TABLE "+probeTable, &node)
		return err == nil && strings.Contains(node, "statement: reads only") &&
			!strings.Contains(node, "not loaded") && !strings.Contains(node, "connection held"), err
	}); err != nil {
		return fmt.Errorf("%w; the last read ran on %s, after %v", err, node, d.history[d.roundStart:])
	}
	return nil
}

// unpin resets a session that a statement has pinned for good, as one with a name in the form U&"..."
// does. All its later reads would run on the leader, and prove nothing.
func (d *database) unpin(ctx context.Context, s *session) error {
	reasons, err := s.queryValue(ctx, "SHOW lsnproxy.pinned")
	if err != nil || reasons == "" || reasons == "definitions" {
		return err
	}
	clear(s.prepared)
	if err := s.exec(ctx, "DISCARD ALL"); err != nil {
		return err
	}
	return s.exec(ctx, d.run.ReaderSetup)
}

// askLeader updates the leader's answers to all reads.
func (d *database) askLeader(ctx context.Context) (err error) {
	d.answers = make([]string, len(d.reads))
	for i, r := range d.reads {
		if d.answers[i], err = d.direct[r.client].ask(ctx, simpleForm, r.sql, nil); err != nil {
			return err
		}
	}
	return nil
}

func (d *database) playWrites(ctx context.Context) error {
	d.replayed, d.roundStart = d.answers, len(d.history)
	kind, sql := d.writes.deal(d.changeRand)
	if err := d.applyChange(ctx, kind, sql); err != nil {
		return err
	}
	return d.compareReads(ctx, true)
}

const temporaryTableSQL = "CREATE TEMP TABLE scratch (id int PRIMARY KEY, body text) ON COMMIT DROP"

// playDDL runs one DDL statement. A second one would prove little, because every read is on the
// leader once the proxy has noticed the first.
func (d *database) playDDL(ctx context.Context) error {
	d.replayed, d.roundStart = d.answers, len(d.history)
	kind, sql := d.ddl.deal(d.changeRand)
	if kind != "VACUUM" { // it cannot run in a transaction
		sql = pick(d.changeRand, []string{
			sql,
			temporaryTableSQL + "; " + sql,
			"BEGIN; " + sql + "; " + temporaryTableSQL + "; COMMIT",
			"DO " + literal("BEGIN CREATE TEMP TABLE scratch AS SELECT 1 AS id; "+sql+"; DROP TABLE scratch; END"),
		})
	}
	if err := d.applyChange(ctx, kind, sql); err != nil {
		return err
	}
	if err := d.compareReads(ctx, false); err != nil {
		return err
	}
	if err := d.awaitCatalog(ctx); err != nil {
		return err
	}
	return d.compareReads(ctx, false)
}

// applyChange runs a statement, usually through the proxy, and updates the leader's answers.
func (d *database) applyChange(ctx context.Context, kind, sql string) error {
	s, direct := d.proxied[0], d.changeRand.IntN(4) == 0
	if direct {
		s = d.direct[0]
	}
	err := s.exec(ctx, sql)
	d.history = append(d.history, statement{sql: sql, direct: direct, failed: err != nil})
	if err != nil { // earlier DDL can make a statement fail, for example by renaming its table
		if sqlState(err) == "" {
			return err
		}
		if err := s.exec(ctx, "ROLLBACK"); err != nil {
			return err
		}
	}
	if err := d.unpin(ctx, d.proxied[0]); err != nil {
		return err
	}
	if direct { // the default level promises only the commits up to the last one through a proxy
		d.history = append(d.history, statement{sql: emptyCommitSQL})
		if err := d.proxied[0].exec(ctx, emptyCommitSQL); err != nil {
			return err
		}
	}
	if err := d.askLeader(ctx); err != nil {
		return err
	}
	if !slices.Equal(d.answers, d.replayed) {
		d.run.mu.Lock()
		defer d.run.mu.Unlock()
		d.run.report.Effective[kind]++
	}
	return nil
}

// compareReads sends reads through the proxy: those whose answer the followers lack, and a sample
// of the others. It adds the latter to the report if countUnchanged is set.
func (d *database) compareReads(ctx context.Context, countUnchanged bool) error {
	left := map[bool]int{true: maxChangedReads, false: maxUnchangedReads}
	for _, i := range d.readRand.Perm(len(d.reads)) {
		changed := d.answers[i] != d.replayed[i]
		if left[changed]--; left[changed] < 0 || d.failed {
			continue
		}
		f := pick(d.readRand, forms)
		onFollower, err := d.compareRead(ctx, d.reads[i], f)
		if err != nil {
			return fmt.Errorf("%s (%s): %w", d.reads[i].sql, f.name, err)
		}
		d.run.mu.Lock()
		if report := &d.run.report; changed {
			report.Changed++
		} else if countUnchanged {
			count := report.Unchanged[f.name]
			if count.Reads++; onFollower {
				count.OnFollowers++
			}
			report.Unchanged[f.name] = count
		}
		d.run.mu.Unlock()
	}
	return nil
}

// compareRead sends one read through the proxy and to the leader, and reports any difference.
func (d *database) compareRead(ctx context.Context, r read, f form) (onFollower bool, err error) {
	var node string
	got, err := d.proxied[r.client].ask(ctx, f, r.sql, &node)
	if err == nil {
		err = d.unpin(ctx, d.proxied[r.client])
	}
	if err != nil {
		return false, err
	}
	want, err := d.direct[r.client].ask(ctx, f, r.sql, nil)
	if err == nil && got != want && f.name == preparedForm.name {
		// A prepared statement keeps its table when another one begins to shadow it, but only until
		// the server plans it again. The answer to a newly parsed statement is therefore right too.
		want, err = d.direct[r.client].ask(ctx, simpleForm, r.sql, nil)
	}
	if err == nil && got != want {
		d.failed = true
		d.run.mu.Lock()
		defer d.run.mu.Unlock()
		d.run.report.Differences = append(d.run.report.Differences, Difference{
			Change: d.history[d.roundStart].sql, Read: r.sql, Form: f.name, Proxy: got, Leader: want, Node: node, Script: d.writeScript(r, f),
		})
	}
	return strings.Contains(node, " follower:"), err
}
