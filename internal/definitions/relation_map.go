package definitions

import (
	"cmp"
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

// Limits for loading relation maps, which map a database's file numbers to relation names. A map is
// loaded from a follower, because a follower's replay LSN says exactly which commits its snapshots
// show.

const (
	mapReplayTimeout = 1 * time.Second // how long one attempt waits for a follower to replay the last catalog change
	mapTimeout       = time.Minute     // timeout for the queries of one load
)

var errOutdatedMap = errors.New("the catalog changed during the load")

// mapperState is the state of the goroutine that loads a Database's relation map.
type mapperState struct {
	running bool
	again   bool          // another load was requested since the loading goroutine last checked
	next    time.Time     // the earliest start of the next load
	took    time.Duration // how long the last load used its connection
}

// startRelationMapLoad loads the relation map in the background if it is not current. It does not block.
func (d *Database) startRelationMapLoad() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.mapper.again = true
	if d.mu.exists && !d.mu.mapper.running && d.keeper.ctx.Err() == nil {
		d.mu.mapper.running = true
		d.keeper.running.Go(d.runRelationMapLoader) // ends when the map is current or ctx ends
	}
}

func (d *Database) runRelationMapLoader() {
	k := d.keeper
	for failures, warned := 0, false; d.awaitRelationMapRequest(); {
		load, needed := d.freshness.NextMapLoad()
		if !needed {
			continue
		}
		d.mu.Lock()
		login, lastTook, idle := d.chooseLoginLocked(), d.mu.mapper.took, d.suspendIfIdleLocked()
		d.mu.Unlock()
		if idle {
			continue
		}
		took, err := k.installRelationMap(load, login, lastTook)

		pause := min(pauseFactor*took, max(maxPause, took))
		switch {
		case err == nil:
			failures, warned = 0, false
		case errors.Is(err, errBehind): // the attempt has already waited for a follower
		case errors.Is(err, errOutdatedMap):
			failures++
			pause = max(pause, min(time.Millisecond<<min(failures, 10), maxPause))
		default:
			failures++
			pause = min(retryDelay<<min(failures-1, 10), 5*maxPause)
			if IsLoginRefused(err) || isDatabaseMissing(err) {
				d.startFullLoad() // a catalog load will switch to another login, or find that the database was dropped
			}
			if failures >= triesPerLeaderTry && !warned && !isDatabaseMissing(err) && k.ctx.Err() == nil {
				warned = true
				k.o.Log.Warn("could not load the list of tables from a follower; reads wait for all commits until a load succeeds",
					"database", d.name, "user", login.User, "error", err)
			}
		}
		d.mu.Lock()
		d.mu.mapper.again = d.mu.mapper.again || err != nil
		d.mu.mapper.next, d.mu.mapper.took = time.Now().Add(pause), cmp.Or(took, lastTook)
		d.mu.Unlock()
	}
}

// awaitRelationMapRequest waits until the next load of the relation map may start. It returns false if no
// load is requested; the loading goroutine must then end.
func (d *Database) awaitRelationMapRequest() bool {
	d.mu.Lock()
	m := &d.mu.mapper
	running, next := m.again && d.mu.exists && d.keeper.ctx.Err() == nil, m.next
	m.running, m.again = running, false
	d.mu.Unlock()
	if running {
		sleep(d.keeper.ctx, time.Until(next))
	}
	return running
}

// installRelationMap makes one attempt to load and install a relation map, and returns how long the queries
// took.
func (k *Keeper) installRelationMap(load freshness.Load, login backend.Login, lastTook time.Duration) (took time.Duration, err error) {
	// no client waits for this load, so polling the followers' replay positions at a moderate rate
	// is enough
	k.o.Watch.Want(load.From)
	follower := k.awaitFollowerReplayWithin(k.ctx, mapReplayTimeout, lagwatch.Need{Node: placement.NoNode}, load.From)
	if follower == placement.NoNode {
		return 0, errBehind
	}
	release, err := k.mapLoads.acquire(k.ctx, lastTook)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(k.ctx, mapTimeout)
	defer cancel()
	start := time.Now()
	m, replayed, err := k.queryRelationMap(ctx, follower, login)
	took = time.Since(start)
	release()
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

// queryRelationMap returns a follower's relation map, and the follower's replay LSN before the queries.
func (k *Keeper) queryRelationMap(ctx context.Context, follower int, login backend.Login) (*freshness.Map, lsn.LSN, error) {
	login.Params, login.Verify = loadParams, k.o.Watch.Verifier(follower)
	line, err := backend.OpenInternal(ctx, k.o.Board.View().Nodes[follower].Address, login)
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
		return nil, 0, fmt.Errorf("unexpected result of the query for the replay LSN: %.40q", rows)
	}
	replayed, err := lsn.Parse(rows[0][0])
	if err != nil {
		return nil, 0, err
	}
	m, err := freshness.LoadMap(newUTF8QueryFunc(ctx, line))
	return m, replayed, err
}
