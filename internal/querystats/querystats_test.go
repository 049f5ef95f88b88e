package querystats

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/route"
)

func run(t *Table, id int, took time.Duration) {
	key := Key{"db", route.Fingerprint(id)}
	e := t.Find(key)
	if e == nil {
		e = t.Add(key, "")
	}
	t.Record(e, took)
}

func TestDistinctStatementsKeepHeavyOnes(t *testing.T) {
	const slow, frequent, running, late, flood = 1, 2, 3, 4, 50 * Capacity
	var table Table
	run(&table, slow, time.Second)
	for range 100 {
		run(&table, frequent, time.Microsecond)
	}
	unfinished := table.Add(Key{"db", running}, "")
	for i := range flood {
		run(&table, 100+i, time.Millisecond)
		if i >= flood/2 && i%128 == 0 {
			run(&table, late, time.Millisecond)
		}
	}
	table.Record(unfinished, time.Minute)
	if len(table.entries) > Capacity {
		t.Errorf("%d entries", len(table.entries))
	}
	for id, want := range map[route.Fingerprint]uint64{slow: 1, frequent: 100, running: 1, late: flood / 2 / 128} {
		if e := table.Find(Key{"db", id}); e == nil || e.Count < want-want/10 {
			t.Errorf("statement %d was evicted, or has lost executions", id)
		}
	}
	var sum Summary
	sum.Add(&table)
	sum.Add(&table)
	count := uint64(0)
	for _, e := range sum.Entries() {
		count += e.Count
	}
	if want := uint64(2 * (102 + flood + flood/2/128)); count != want || sum.Entries()[0].Fingerprint != running {
		t.Errorf("the summary has %d executions, want %d; it begins with %v", count, want, sum.Entries()[0].Key)
	}
}

func TestP99(t *testing.T) {
	for want := 20 * time.Microsecond; want < 20*time.Minute; want += want / 7 {
		var table Table
		for i := range 100 {
			run(&table, 1, [...]time.Duration{want, 10 * time.Hour, 0}[min(i, 2)])
		}
		if got := table.Find(Key{"db", 1}).P99(); got < want || got > want+want/4 {
			t.Fatalf("p99 is %v, want %v", got, want)
		}
	}
}

func TestRecordDoesNotAllocate(t *testing.T) {
	var table Table
	if n := testing.AllocsPerRun(100, func() { run(&table, 1, time.Millisecond) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// BenchmarkMillionStatements reports the memory that one event loop retains after a million distinct
// statements of the maximum stored length.
func BenchmarkMillionStatements(b *testing.B) {
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	columns := strings.Repeat(strings.Repeat("c", 60)+", ", route.MaxNormalized/60)
	for b.Loop() {
		table, before := new(Table), heap()
		for i := range 1_000_000 {
			text, fingerprint := route.Normalize(fmt.Appendf(nil, "SELECT %s1 FROM t%d", columns, i), true)
			table.Record(table.Add(Key{"db", fingerprint}, text), time.Millisecond)
		}
		b.ReportMetric((heap()-before)/(1<<20), "MiB-retained")
		b.ReportMetric(float64(len(table.entries)), "entries")
	}
}
