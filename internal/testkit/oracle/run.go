package oracle

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// Options describe one run.
type Options struct {
	Seed uint64
	// Proxy, Leader and Followers are addresses at which every role is trusted.
	Proxy, Leader string
	Followers     []string
	// Prefix begins the names of the databases and roles that the run creates and leaves behind.
	Prefix string
	// Databases is the number of schemas, which share the waits of each round.
	Databases int
	// Rounds is the number of rounds with DDL. Each follows writeRounds rounds with only writes.
	Rounds int
	// Tracked returns the number of databases for which the proxy knows the tables of each commit.
	Tracked func() (int, error)
	// ReaderSetup, unless it is empty, is run in every session through the proxy.
	ReaderSetup string
}

// writeRounds is the number of rounds without DDL before each round with DDL. They cost much less,
// because the proxy reloads nothing.
const writeRounds = 2

// Count is a number of reads, and how many of them ran on a follower.
type Count struct{ Reads, OnFollowers int }

// Report is the result of a run.
type Report struct {
	// Differences describes the first wrong answer in each database. The run ends with that round.
	Differences []Difference
	// Changed counts the reads whose answer had changed since replay stopped.
	Changed int
	// Unchanged counts the other reads in the rounds without DDL, by protocol form.
	Unchanged map[string]Count
	// Effective counts, by kind, the writes and DDL statements that changed an answer.
	Effective map[string]int
}

// FollowerShare returns the share of the Unchanged reads that ran on a follower.
func (r *Report) FollowerShare() float64 {
	var all Count
	for _, c := range r.Unchanged {
		all.Reads, all.OnFollowers = all.Reads+c.Reads, all.OnFollowers+c.OnFollowers
	}
	return float64(all.OnFollowers) / float64(max(1, all.Reads))
}

// run is the state that the databases of one run share.
type run struct {
	Options
	replay    *Replay
	databases []*database

	mu       sync.Mutex
	report   Report
	sessions []*session
}

// Run plays the rounds. It returns an error if it could not go on; wrong answers are in the report.
func Run(ctx context.Context, o Options) (*Report, error) {
	replay, err := ConnectReplay(ctx, o.Leader, o.Followers)
	if err != nil {
		return nil, err
	}
	defer replay.Close(ctx)
	r := &run{Options: o, replay: replay, report: Report{Unchanged: map[string]Count{}, Effective: map[string]int{}}}
	defer func() {
		for _, s := range r.sessions {
			_ = s.Close(ctx) // the run's result does not depend on it
		}
	}()
	err = r.setUp(ctx)
	for round := 0; round < o.Rounds*(writeRounds+1) && err == nil && len(r.report.Differences) == 0; round++ {
		err = r.playRound(ctx, round%(writeRounds+1) == writeRounds)
	}
	if err == nil {
		err = r.replay.Resume(ctx)
	}
	return &r.report, err
}

// connect opens a session that lasts until the end of the run.
func (r *run) connect(ctx context.Context, address, database string, l login) (*session, error) {
	s, err := connect(ctx, address, database, l)
	if err == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.sessions = append(r.sessions, s)
	}
	return s, err
}

func (r *run) setUp(ctx context.Context) error {
	for i := range r.Databases {
		d := newDatabase(r, i)
		if err := r.replay.leader.exec(ctx, d.createSQL()); err != nil {
			return err
		}
		r.databases = append(r.databases, d)
	}
	if err := r.inAllDatabases(ctx, (*database).createSchema); err != nil {
		return err
	}
	if err := r.replay.Resume(ctx); err != nil {
		return err
	}
	return r.inAllDatabases(ctx, (*database).connectClients)
}

func (r *run) inAllDatabases(ctx context.Context, step func(*database, context.Context) error) error {
	errs := make([]error, len(r.databases))
	var running sync.WaitGroup
	for i, d := range r.databases {
		running.Go(func() {
			if err := step(d, ctx); err != nil {
				errs[i] = fmt.Errorf("database %s: %w", d.name, err)
			}
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

// playRound lets the followers and the proxy catch up, stops replay, and plays a change in each database.
func (r *run) playRound(ctx context.Context, ddl bool) error {
	if err := r.replay.Resume(ctx); err != nil {
		return err
	}
	if err := r.inAllDatabases(ctx, (*database).awaitCatalog); err != nil {
		return err
	}
	if err := Poll(ctx, "the proxy to track all databases", func() (bool, error) {
		tracked, err := r.Tracked()
		return tracked >= len(r.databases), err
	}); err != nil {
		return err
	}
	if err := r.replay.Stop(ctx); err != nil {
		return err
	}
	if ddl {
		return r.inAllDatabases(ctx, (*database).playDDL)
	}
	return r.inAllDatabases(ctx, (*database).playWrites)
}
