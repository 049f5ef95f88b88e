package definitions

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/freshness"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// A map is loaded from a follower, because its replay position says exactly which commits its snapshots show.

const (
	maxMapLoads = 2               // at the same time, over all databases
	mapPatience = 1 * time.Second // for a follower to replay the last catalog change, in one attempt
	mapTimeout  = time.Minute     // for the queries
)

var errOutdatedMap = errors.New("the catalog changed during the load")

// mapperState is the state of a Database's goroutine that loads its map.
type mapperState struct {
	running bool
	again   bool      // a map was asked for after the goroutine last checked
	next    time.Time // the earliest start of the next load
}

// loadMap loads the map in the background if it is not current. It does not block.
func (d *Database) loadMap() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.mapper.again = true
	if d.mu.exists && !d.mu.mapper.running && d.keeper.ctx.Err() == nil {
		d.mu.mapper.running = true
		d.keeper.running.Go(d.runMapper) // ends when the map is current or ctx does; Wait waits for it
	}
}

func (d *Database) runMapper() {
	k := d.keeper
	for failures := 0; ; {
		d.mu.Lock()
		if d.mu.mapper.running = d.mu.mapper.again && d.mu.exists && k.ctx.Err() == nil; !d.mu.mapper.running {
			d.mu.Unlock()
			return
		}
		d.mu.mapper.again = false
		next := d.mu.mapper.next
		d.mu.Unlock()
		sleep(k.ctx, time.Until(next))
		load, needed := d.freshness.NeededLoad()
		if !needed {
			continue
		}
		d.mu.Lock()
		login := d.loginLocked()
		d.mu.Unlock()
		took, err := k.installMap(load, login)

		pause := min(loadShare*took, max(respite, took))
		switch {
		case err == nil, errors.Is(err, errOutdatedMap), errors.Is(err, errBehind):
			failures = 0
		default:
			if failures++; failures == leaderTries && !dropped(err) && k.ctx.Err() == nil {
				k.o.Log.Warn("the list of tables could not be loaded from a follower: reads wait for all commits meanwhile",
					"database", d.name, "user", login.User, "error", err)
			}
			pause = min(retryAfter<<min(failures-1, 10), refreshEvery)
		}
		d.mu.Lock()
		if failures > 0 && (Refuses(err) || dropped(err)) {
			d.loadLocked() // the catalog's loader finds another login, or that the database is gone
		}
		d.mu.mapper.again = d.mu.mapper.again || err != nil
		d.mu.mapper.next = time.Now().Add(pause)
		d.mu.Unlock()
	}
}

// installMap makes one attempt, and returns how long the queries took.
func (k *Keeper) installMap(load freshness.Load, login backend.Login) (took time.Duration, err error) {
	k.o.Watch.Want(load.From) // nobody waits for a map, so a modest rate of samples is enough
	follower := k.awaitFollower(k.ctx, mapPatience, lagwatch.Need{Node: placement.NoNode}, load.From)
	if follower == placement.NoNode {
		return 0, errBehind
	}
	select {
	case k.mapLoads <- struct{}{}:
	case <-k.ctx.Done():
		return 0, k.ctx.Err()
	}
	ctx, cancel := context.WithTimeout(k.ctx, mapTimeout)
	defer cancel()
	start := time.Now()
	m, replayed, err := k.queryMap(ctx, follower, login)
	took = time.Since(start)
	<-k.mapLoads
	if err != nil {
		return took, err
	}
	if err := k.o.Stream.AwaitFlushed(ctx); err != nil {
		return took, err
	}
	if !load.Install(m, replayed) {
		return took, errOutdatedMap
	}
	return took, nil
}

// queryMap returns a follower's map, and its replay position before the queries.
func (k *Keeper) queryMap(ctx context.Context, follower int, login backend.Login) (*freshness.Map, lsn.LSN, error) {
	login.Params, login.Verify = params, k.o.Watch.Verifier(follower)
	line, err := backend.Open(ctx, k.o.Board.View().Nodes[follower].Address, login)
	if err != nil {
		return nil, 0, err
	}
	defer line.Close()
	line.Long()
	rows, err := line.Ask(ctx, "SELECT pg_catalog.pg_last_wal_replay_lsn()")
	if err != nil {
		return nil, 0, err
	}
	if len(rows) != 1 || len(rows[0]) != 1 {
		return nil, 0, fmt.Errorf("unexpected answer to the query for the replay position: %.40q", rows)
	}
	replayed, err := lsn.Parse(rows[0][0])
	if err != nil {
		return nil, 0, err
	}
	m, err := freshness.LoadMap(func(sql string) ([][]string, error) { return line.Ask(ctx, sql) })
	return m, replayed, err
}
