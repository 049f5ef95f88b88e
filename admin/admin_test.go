package admin

import (
	"errors"
	"flag"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(pgtest.FailOnPanics(m)) }

var discardLogger = slog.New(slog.DiscardHandler)

// numberedSnapshot returns a Snapshot in which all numbers differ, so that a test notices a value
// that is swapped or omitted.
func numberedSnapshot() Snapshot {
	s := Snapshot{
		Sessions: Sessions{
			Reads: []Reads{
				{Node: "10.0.0.1:5432", Role: "leader", Level: "leader", Reason: "level leader"},
				{Node: "10.0.0.2:5432", Role: "follower", Level: "session", Reason: "stays on its follower"},
			},
			Fallbacks: []Fallbacks{{To: "stale", Reason: "no usable follower"}},
			Replays:   map[string]uint64{"25006": 701, "40001": 702},
			NotReads:  map[string]uint64{"writes": 707},
			Waits:     newHistogram(2),
			Pins:      map[string]uint64{"listen": 703, "temporary object": 704},
		},
		Nodes: []Node{
			{Address: "10.0.0.1:5432", Role: "leader", State: "usable", Leader: true, AgeKnown: true},
			{Address: "10.0.0.2:5432", Role: "follower", State: "usable", Follows: true, LagKnown: true, AgeKnown: true},
		},
		Stream: Stream{States: map[string]bool{"streaming": true, "off": false}, Commits: map[string]uint64{"tables": 705, "database": 706}},
		Watch:  Watch{Replicas: []Replica{{Application: "15/main", Address: "10.0.0.2"}, {Application: "15/main", Address: "10.0.0.3"}}},
		Pools: []Pool{
			{Node: "10.0.0.1:5432", Database: "shop", User: "app"},
			{Node: "10.0.0.2:5432", Database: "shop\xff", User: `a"b\c` + "\n"},
		},
		Databases: []Database{
			{Name: "shop", OnLeader: newHistogram(2), OnFollowers: newHistogram(2)},
			{Name: "shop\xff", OnLeader: newHistogram(1), OnFollowers: newHistogram(1)},
		},
		Advice:  []Advice{{Database: "shop", Statement: "reads only", Waits: newHistogram(2)}},
		Loops:   make([]Loop, 2),
		Changes: Changes{Foreseen: true}, Lease: &WriteLease{Coordinator: true},
		Certificate: new(time.Duration),
	}
	next := 1
	assignNumbers(reflect.ValueOf(&s).Elem(), &next)
	return s
}

func newHistogram(bounds int) Histogram {
	return Histogram{Bounds: make([]time.Duration, bounds), Counts: make([]uint64, bounds+1)}
}

// assignNumbers sets the integers and durations in v to consecutive values, starting at *next.
func assignNumbers(v reflect.Value, next *int) {
	switch v.Kind() {
	case reflect.Pointer:
		assignNumbers(v.Elem(), next)
	case reflect.Struct:
		for _, field := range v.Fields() {
			assignNumbers(field, next)
		}
	case reflect.Slice:
		for i := range v.Len() {
			assignNumbers(v.Index(i), next)
		}
	case reflect.Int, reflect.Int64:
		if v.Type() == reflect.TypeFor[time.Duration]() {
			v.SetInt(int64(*next) * int64(time.Second))
		} else {
			v.SetInt(int64(*next))
		}
		*next++
	case reflect.Uint32, reflect.Uint64:
		v.SetUint(uint64(*next))
		*next++
	}
}

func newTestRegistry(s Snapshot) *prometheus.Registry {
	r := prometheus.NewPedanticRegistry()
	r.MustRegister(&collector{snapshot: func() Snapshot { return s }, version: "v1"})
	return r
}

var rewrite = flag.Bool("rewrite", false, "regenerate testdata/metrics.txt and docs/metrics.md")

const goldenFile = "testdata/metrics.txt"

// TestMetrics compares the metrics of numberedSnapshot with the golden file.
func TestMetrics(t *testing.T) {
	recorder := httptest.NewRecorder()
	promhttp.HandlerFor(newTestRegistry(numberedSnapshot()), promhttp.HandlerOpts{}).
		ServeHTTP(recorder, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	var shown strings.Builder
	for line := range strings.Lines(recorder.Body.String()) {
		if !strings.Contains(line, "lsnproxy_build_info") { // includes the Go version
			shown.WriteString(line)
		}
	}
	if *rewrite {
		if err := os.WriteFile(goldenFile, []byte(shown.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(goldenFile)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), shown.String()); diff != "" {
		t.Errorf("metrics differ; run with -rewrite if the change is intended (-want +got):\n%s", diff)
	}
}

// TestEveryNumberIsShown checks that every numeric field of a Snapshot appears in a metric.
func TestEveryNumberIsShown(t *testing.T) {
	shown := make(map[float64]bool)
	got, err := newTestRegistry(numberedSnapshot()).Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, family := range got {
		for _, m := range family.GetMetric() {
			shown[m.GetGauge().GetValue()] = true
			shown[m.GetCounter().GetValue()] = true
			h, below := m.GetHistogram(), uint64(0)
			for _, b := range h.GetBucket() {
				shown[b.GetUpperBound()] = true
				shown[float64(b.GetCumulativeCount()-below)] = true
				below = b.GetCumulativeCount()
			}
			shown[float64(h.GetSampleCount()-below)] = true
			shown[h.GetSampleSum()] = true
		}
	}
	next := 1
	s := numberedSnapshot()
	assignNumbers(reflect.ValueOf(&s).Elem(), &next)
	// The leader's lag fields are the exception: lag is reported only for followers.
	leader := s.Nodes[0]
	for n := 1; n < next; n++ {
		if f := float64(n); !shown[f] && uint64(n) != leader.LagBytes && f != leader.Lag.Seconds() {
			t.Errorf("the value %d appears in no metric: %+v", n, s)
		}
	}
}

func TestLint(t *testing.T) {
	problems, err := testutil.GatherAndLint(newTestRegistry(numberedSnapshot()))
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}

// TestUnknownNodeValues checks that a node's unknown lag is reported as +Inf and that its other
// unknown values are omitted. It also gathers the zero Snapshot, which a proxy has just after
// startup.
func TestUnknownNodeValues(t *testing.T) {
	if _, err := newTestRegistry(Snapshot{}).Gather(); err != nil {
		t.Error(err)
	}
	s := Snapshot{Nodes: []Node{{Address: "a:1", Role: "follower", State: "down", Follows: true, LagBytes: math.MaxUint64}}}
	err := testutil.GatherAndCompare(newTestRegistry(s), strings.NewReader(`
# HELP lsnproxy_node_lag_bytes Replication lag in bytes: WAL that the leader has flushed and the follower has not replayed; +Inf if unknown.
# TYPE lsnproxy_node_lag_bytes gauge
lsnproxy_node_lag_bytes{node="a:1"} +Inf
# HELP lsnproxy_node_lag_seconds Replication lag in time: how long ago the leader was at the follower's replay LSN; +Inf if unknown.
# TYPE lsnproxy_node_lag_seconds gauge
lsnproxy_node_lag_seconds{node="a:1"} +Inf
`), "lsnproxy_node_lag_bytes", "lsnproxy_node_lag_seconds", "lsnproxy_node_position_bytes", "lsnproxy_node_timeline",
		"lsnproxy_node_sample_age_seconds")
	if err != nil {
		t.Error(err)
	}
}

func TestServer(t *testing.T) {
	var notReady, readsOnly error
	source := Source{
		Snapshot: numberedSnapshot,
		Ready:    func() (string, error) { return "leader a:1", notReady },
		Writes:   func() error { return readsOnly },
	}
	s, err := Listen("127.0.0.1:0", Handler(source, "v1", discardLogger), discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	base := "http://" + s.Addr().String()
	want := func(path string, status int, body string) {
		t.Helper()
		response, err := http.Get(base + path)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		if err != nil {
			t.Fatal(err)
		}
		if response.StatusCode != status || !strings.Contains(string(text), body) {
			t.Errorf("%s: %d %s, want %d %s", path, response.StatusCode, text, status, body)
		}
	}
	want("/healthz", 200, "alive\n")
	const blocked = ", but clients are blocked: pool_exhausted\n" // the pools of numberedSnapshot have long waits
	want("/readyz", 200, "ready: leader a:1"+blocked)
	want("/readyz?write", 503, "not ready: pool_exhausted: ") // every pool on the leader is stuck
	readsOnly = errors.New("the lease has run out")
	want("/readyz", 200, "ready: leader a:1, reads only: the lease has run out"+blocked)
	want("/readyz?write", 503, "not ready: the lease has run out\n")
	notReady = errors.New("no leader")
	want("/readyz", 503, "not ready: no leader\n")
	want("/healthz", 200, "alive\n")
	want("/nothing", 404, "")
	for _, line := range []string{
		`lsnproxy_build_info{goversion="go`, "\nlsnproxy_clients 1\n", "\ngo_goroutines ", "\nprocess_open_fds ",
	} {
		want("/metrics", 200, line)
	}
	// The HTTP response must parse and match the golden file.
	text, err := os.ReadFile(goldenFile)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 2 && f[1] == "TYPE" {
			names = append(names, f[2])
		}
	}
	if err := testutil.ScrapeAndCompare(base+"/metrics", strings.NewReader(string(text)), names...); err != nil {
		t.Error(err)
	}

	if second, err := Listen(s.Addr().String(), http.NotFoundHandler(), discardLogger); err == nil {
		second.Close()
		t.Error("a second Listen on the same address succeeded")
	}
	http.DefaultClient.CloseIdleConnections()
	s.Close()
	if _, err := http.Get(base + "/healthz"); err == nil {
		t.Error("the server still responds after Close")
	}
}

// TestCloseDoesNotWait checks that Close ends a request that would never finish.
func TestCloseDoesNotWait(t *testing.T) {
	began, release := make(chan struct{}), make(chan struct{})
	s, err := Listen("127.0.0.1:0", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		close(began)
		<-r.Context().Done()
		close(release)
	}), discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	failed := make(chan error, 1)
	go func() {
		_, err := http.Get("http://" + s.Addr().String())
		failed <- err
	}()
	<-began
	start := time.Now()
	s.Close()
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("Close took %v", took)
	}
	if err := <-failed; err == nil {
		t.Error("the request was answered")
	}
	<-release
}
