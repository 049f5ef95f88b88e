package freshness

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
)

// Tests with real servers are in package definitions, which loads the maps.

const (
	testDatabase = 5
	classFile    = 1259
	firstFile    = 20000
)

type countingObserver struct{ changes int }

func (o *countingObserver) CatalogChanged(lsn.Position, uint32) { o.changes++ }
func (*countingObserver) TemporaryChanged()                     {}
func (*countingObserver) MapNeeded()                            {}

func tableName(i int) string { return "t" + strconv.Itoa(i) }

// newTestMap returns a map in which table i has OID firstFile+i and the file files[i]. The view v reads table 0.
func newTestMap(files []uint32) *Map {
	relations := []relation{{oid: classFile, file: classFile, name: "pg_class", class: systemCatalog}, {oid: 19999, name: "v", class: ordinaryRelation}}
	for i, file := range files {
		relations = append(relations, relation{oid: uint32(firstFile + i), file: file, name: tableName(i), class: ordinaryRelation})
	}
	relations[2].readers = []*relation{&relations[1]}
	return newMap(testDatabase, relations)
}

func footprint(name string) *route.Footprint {
	return &route.Footprint{Keys: [23]uint16{route.RelationKey(name)}, Count: 1, Known: true}
}

func positionAt(l lsn.LSN) lsn.Position { return lsn.Position{Timeline: 1, LSN: l} }

func newWriteCommit(end lsn.LSN, file uint32) *wal.Commit {
	return &wal.Commit{End: end, XID: 1, Changes: []wal.Change{{File: wal.File{Database: testDatabase, Number: file}, Updates: 1}}}
}

func recordAndAdvance(t *Tracker, c *wal.Commit) {
	t.Record(c)
	t.Advance(c.End)
}

// newMappedTracker returns a tracker that has started at LSN 1, and a database with two tables.
func newMappedTracker(tb testing.TB) (*Tracker, *Database) {
	tracker := &Tracker{}
	d := tracker.NewDatabase(&countingObserver{})
	tracker.Start(positionAt(1))
	if load, _ := d.NextMapLoad(); !load.Install(newTestMap([]uint32{firstFile, firstFile + 1}), 1) {
		tb.Fatal("the map was not installed")
	}
	return tracker, d
}

// TestReduceNeverMissesAWrite simulates random writes, table rewrites, gaps in the stream and slow
// loads from a lagging follower.
func TestReduceNeverMissesAWrite(t *testing.T) {
	type state struct {
		at    lsn.LSN
		files [4]uint32
	}
	exact, total := 0, 0
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		tracker := &Tracker{}
		d := tracker.NewDatabase(&countingObserver{})
		tracker.Start(positionAt(1))
		history := []state{{1, [4]uint32{firstFile, firstFile + 1, firstFile + 2, firstFile + 3}}}
		var written [4]lsn.LSN
		var pending func()
		for range 300 {
			now := history[len(history)-1]
			now.at++
			table := rng.IntN(len(written))
			switch n := rng.IntN(100); {
			case n < 4: // the table gets another file, or another table's name
				c := newWriteCommit(now.at, classFile)
				c.Invalidates, c.Relations = true, []uint32{uint32(firstFile + table)}
				if other := rng.IntN(len(written)); n < 2 {
					now.files[table], c.CreatesStorage = uint32(30000+now.at), true
				} else {
					now.files[table], now.files[other], written[other] = now.files[other], now.files[table], now.at
				}
				written[table] = now.at
				recordAndAdvance(tracker, c)
			case n < 5:
				tracker.Stop()
				written[table] = now.at
				tracker.Start(positionAt(now.at))
			case n < 6:
				written[table] = now.at
				recordAndAdvance(tracker, &wal.Commit{End: now.at, Incomplete: true})
			case n < 30: // a temporary table
				c := newWriteCommit(now.at, classFile)
				c.Invalidates, c.Relations = true, []uint32{uint32(90000 + now.at)}
				recordAndAdvance(tracker, c)
			default:
				written[table] = now.at
				recordAndAdvance(tracker, newWriteCommit(now.at, now.files[table]))
			}
			history = append(history, now)

			if pending != nil && rng.IntN(3) == 0 {
				pending()
				pending = nil
			} else if load, needed := d.NextMapLoad(); needed && pending == nil {
				before := max(0, len(history)-1-rng.IntN(8))
				snapshot := history[before+rng.IntN(len(history)-before)]
				pending = func() { load.Install(newTestMap(snapshot.files[:]), history[before].at) }
			}
			for i, name := range []string{"t0", "t1", "t2", "t3", "v"} {
				need, ok := d.RequiredPositionForTables(positionAt(now.at), footprint(name))
				if want := written[i%4]; !ok || need.LSN < want || need.LSN > now.at {
					t.Fatalf("seed %d at %d: %s needs %d, %v; it was written at %d", seed, now.at, name, need.LSN, ok, want)
				} else if total++; need.LSN == want {
					exact++
				}
			}
		}
	}
	if exact < total/2 {
		t.Errorf("only %d of %d results were exact", exact, total)
	}
}

func TestReduceNeedsTheDecodedTimeline(t *testing.T) {
	tracker, d := newMappedTracker(t)
	recordAndAdvance(tracker, newWriteCommit(10, firstFile))
	for _, c := range []struct {
		need, want lsn.Position
		ok         bool
	}{
		{positionAt(10), positionAt(1), true},
		{positionAt(11), positionAt(11), false},
		{lsn.Position{Timeline: 2, LSN: 5}, lsn.Position{Timeline: 2, LSN: 5}, false},
	} {
		if got, ok := d.RequiredPositionForTables(c.need, footprint("t1")); got != c.want || ok != c.ok {
			t.Errorf("%v: %v, %v", c.need, got, ok)
		}
	}
	if got, _ := d.RequiredPositionForTables(positionAt(7), footprint("t0")); got != positionAt(7) {
		t.Errorf("a later commit raised the position to %v", got)
	}
	f := footprint("t0")
	if allocations := testing.AllocsPerRun(10, func() { d.RequiredPositionForTables(positionAt(10), f) }); allocations > 0 {
		t.Errorf("%v allocations", allocations)
	}
	tracker.Stop()
	if _, ok := d.RequiredPositionForTables(positionAt(10), f); ok {
		t.Error("reduced without a stream")
	}
}

// TestConcurrentReaders checks that a reader that sees a decoded position also sees the watermarks
// up to it, while maps are installed and invalidated.
func TestConcurrentReaders(t *testing.T) {
	tracker, d := newMappedTracker(t)
	const last = 20000
	var running sync.WaitGroup
	running.Go(func() {
		for f := footprint("v"); tracker.Decoded().LSN < last; {
			need := tracker.Decoded()
			if got, _ := d.RequiredPositionForTables(need, f); got != need {
				t.Errorf("%v was reduced to %v", need, got)
				return
			}
		}
	})
	m := newTestMap([]uint32{firstFile})
	for end := lsn.LSN(2); end <= last; end++ {
		c := newWriteCommit(end, firstFile)
		c.DropsStorage = end%10 == 0
		recordAndAdvance(tracker, c)
		if load, needed := d.NextMapLoad(); needed && end%10 == 5 {
			load.Install(m, end)
		}
	}
	running.Wait()
}

func TestBacklogIsBounded(t *testing.T) {
	tracker := &Tracker{}
	observer := &countingObserver{}
	d := tracker.NewDatabase(observer)
	tracker.Start(positionAt(1))
	early, _ := d.NextMapLoad()
	end := lsn.LSN(1)
	for range 2 * maxBacklog / activitySize {
		end++
		c := newWriteCommit(end, firstFile)
		c.Changes[0].Database = uint32(end)
		if recordAndAdvance(tracker, c); len(tracker.backlog.databases) > maxBacklog/activitySize {
			t.Fatalf("the backlog has %d databases", len(tracker.backlog.databases))
		}
	}
	m, changes := newTestMap([]uint32{firstFile}), observer.changes
	if early.Install(m, 1) {
		t.Error("a map that is older than the backlog was installed")
	}
	if late, _ := d.NextMapLoad(); !late.Install(m, late.From.LSN) || observer.changes == changes {
		t.Error("no map was installed, or the forgotten commits were not reported as a catalog change")
	}
}

func TestWideningInTheMap(t *testing.T) {
	relations := []relation{{oid: 1, file: 1, class: ordinaryRelation}, {oid: 2, file: 2, class: ordinaryRelation}, {oid: 3, file: 2, class: toastTable}}
	for range maxKeys {
		relations[0].readers = append(relations[0].readers, &relation{})
	}
	m := newMap(testDatabase, relations)
	if m.files[1].kind != wholeDatabaseFile || m.files[2].kind != wholeDatabaseFile {
		t.Errorf("a table with too many readers is %v, and a file number that is used twice %v", m.files[1], m.files[2])
	}
}

func TestUnknownInputWidensTheScope(t *testing.T) {
	const otherFile, laterKindFile = 77777, 88888
	change := func(database, file uint32) wal.Change {
		return wal.Change{File: wal.File{Database: database, Number: file}}
	}
	for name, c := range map[string]struct {
		commit wal.Commit
		wide   bool
	}{
		"another table":        {wal.Commit{Changes: []wal.Change{change(testDatabase, firstFile)}}, false},
		"pages of a new file":  {wal.Commit{InPlace: true, Changes: []wal.Change{change(testDatabase, otherFile)}}, false},
		"unmapped file":        {wal.Commit{Changes: []wal.Change{change(testDatabase, otherFile)}}, true},
		"unmapped shared file": {wal.Commit{Changes: []wal.Change{change(0, otherFile)}}, true},
		"unknown kind":         {wal.Commit{Changes: []wal.Change{change(testDatabase, laterKindFile)}}, true},
		"two databases":        {wal.Commit{Changes: []wal.Change{change(testDatabase-1, 1), change(testDatabase, firstFile)}}, true},
		"no database":          {wal.Commit{DropsStorage: true}, true},
		"all relations":        {wal.Commit{Database: testDatabase, Invalidates: true, Relations: []uint32{0}}, true},
	} {
		tracker := &Tracker{}
		d := tracker.NewDatabase(&countingObserver{})
		tracker.Start(positionAt(1))
		load, _ := d.NextMapLoad()
		load.Install(newMap(testDatabase, []relation{
			{oid: 1, file: firstFile, name: "hot", class: ordinaryRelation}, {oid: 2, file: laterKindFile, name: "later", class: '?'},
		}), 1)
		c.commit.End = 10
		recordAndAdvance(tracker, &c.commit)
		if got, _ := d.RequiredPositionForTables(positionAt(10), footprint("quiet")); (got.LSN == 10) != c.wide {
			t.Errorf("%s: a read of an unrelated table needs %v", name, got)
		}
		if got, _ := d.RequiredPositionForTables(positionAt(10), footprint("later")); got.LSN != 10 && !c.commit.InPlace {
			t.Errorf("%s: a read of a relation of an unknown kind needs %v", name, got)
		}
	}
}

func FuzzLoadMap(f *testing.F) {
	f.Add("1,1,r,a;2,0,r,v;1259,1259,c,pg_class", "reads,2,1;reads,1,2;opaque,2,0;extension,9,0")
	f.Fuzz(func(t *testing.T, relations, dependencies string) {
		answers := []string{"5", relations, dependencies}
		m, err := LoadMap(func(string) (rows [][]string, _ error) {
			for row := range strings.SplitSeq(answers[0], ";") {
				rows = append(rows, strings.Split(row, ","))
			}
			answers = answers[1:]
			return rows, nil
		})
		if err != nil {
			return
		}
		for number, file := range m.files {
			if file.kind == tableFile && len(m.relationKeys(file)) == 0 {
				t.Errorf("file %d has no key", number)
			}
		}
	})
}

func BenchmarkReduce(b *testing.B) {
	tracker, d := newMappedTracker(b)
	recordAndAdvance(tracker, newWriteCommit(10, firstFile))
	for f := footprint("t1"); b.Loop(); {
		d.RequiredPositionForTables(positionAt(10), f)
	}
}

func BenchmarkRecord(b *testing.B) {
	tracker, _ := newMappedTracker(b)
	for c := newWriteCommit(1, firstFile); b.Loop(); c.End++ {
		recordAndAdvance(tracker, c)
	}
}

func BenchmarkNewMap(b *testing.B) {
	files := make([]uint32, 100_000)
	for i := range files {
		files[i] = uint32(firstFile + i)
	}
	b.Run(fmt.Sprint(len(files), " tables"), func(b *testing.B) {
		for b.Loop() {
			newTestMap(files)
		}
	})
}
