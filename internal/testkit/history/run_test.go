package history

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// allGuarantees lists the guarantees that a single server satisfies.
var allGuarantees = []Guarantee{Written, Bounded, Session, Service, Linearizable}

// singleServer is a server without followers. Each run creates its tables there.
var singleServer *pgcluster.Node

func TestMain(m *testing.M) {
	os.Exit(pgtest.Lone(m, &singleServer, func() error { return goleak.Find() }))
}

func mustRun(t *testing.T, o Options) *Result {
	t.Helper()
	result, err := Run(t.Context(), o)
	if result != nil {
		t.Log(result)
	}
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func wantNoErrors(t *testing.T, r *Result) {
	t.Helper()
	if len(r.Errors) > 0 {
		t.Errorf("errors: %v", r.ErrorExamples)
	}
}

// TestLeaderAloneIsClean checks that the history of a single server has no fault, with every
// protocol.
func TestLeaderAloneIsClean(t *testing.T) {
	r := mustRun(t, Options{
		Addresses: []string{singleServer.Addr()},
		Pairs:     40,
		NodeQuery: "SHOW cluster_name",
	})
	wantNoErrors(t, r)
	if !r.Satisfies(allGuarantees...) {
		t.Error("violations on a single server")
	}
	if r.Sessions != 32 {
		t.Errorf("%d sessions, want 32", r.Sessions)
	}
	if r.Nodes[singleServer.Name()] == 0 || len(r.Nodes) != 1 {
		t.Errorf("served by %v", r.Nodes)
	}
	counts := r.countByProtocol()
	for p := range protocolCount {
		if counts[p][Read] == 0 {
			t.Errorf("no reads by %s", p)
		}
		for _, k := range []Kind{Insert, Update, Delete, Increment} {
			if counts[p][k] == 0 {
				t.Errorf("no %s by %s", k, p)
			}
		}
	}
}

// TestNaiveSplitterIsCaught checks that Run detects a read/write splitter that ignores the
// followers' replay LSN.
func TestNaiveSplitterIsCaught(t *testing.T) {
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	ctx, leader, followers := t.Context(), c.Leader(), c.Followers()
	for _, f := range followers {
		if err := f.SetApplyDelay(ctx, 100*time.Millisecond); err != nil {
			t.Fatal(err)
		}
	}
	r := mustRun(t, Options{
		Addresses: []string{startSplitter(t, leader.Addr(), followers[0].Addr(), followers[1].Addr())},
		Pairs:     40,
		Readers:   8,
		Bound:     50 * time.Millisecond,
		Ready:     c.WaitStreaming,
	})
	wantNoErrors(t, r)
	if r.Faults[Stale] == 0 {
		t.Error("no stale read found")
	}
	if r.Faults[Backward] == 0 {
		t.Error("no backward read found")
	}
	for _, g := range []Guarantee{Bounded, Service, Linearizable} {
		if r.Satisfies(g) {
			t.Errorf("passed as %v", g)
		}
	}
	if !r.Satisfies(Written) {
		t.Error("reported a violation of Written")
	}
}

// TestSplitterOverTheLeaderIsClean checks that the test splitter causes no faults by itself, so
// that the faults in TestNaiveSplitterIsCaught come from replication lag.
func TestSplitterOverTheLeaderIsClean(t *testing.T) {
	pgtest.Long(t)
	leader := singleServer.Addr()
	r := mustRun(t, Options{Addresses: []string{startSplitter(t, leader, leader)}, Pairs: 20})
	wantNoErrors(t, r)
	if !r.Satisfies(allGuarantees...) {
		t.Error("violations with a splitter that reads from the leader")
	}
}

// TestSessionsMove checks that a session keeps its identity and its token when it moves to another
// address, and that readers do not write.
func TestSessionsMove(t *testing.T) {
	_, port, err := net.SplitHostPort(singleServer.Addr())
	if err != nil {
		t.Fatal(err)
	}
	r := mustRun(t, Options{
		Addresses: []string{"127.0.0.1:" + port, "localhost:" + port},
		Sessions:  8, Pairs: 40, Readers: 3,
		Token: "application_name", Params: map[string]string{"application_name": "carried"},
		NodeQuery: "SHOW application_name",
	})
	wantNoErrors(t, r)
	if !r.Satisfies(allGuarantees...) || r.Sessions != 8 {
		t.Errorf("%d sessions", r.Sessions)
	}
	if r.Nodes["carried"] == 0 || len(r.Nodes) != 1 {
		t.Errorf("tokens: %v", r.Nodes)
	}
	through, writers := make(map[string]map[int]bool), make(map[int]bool)
	for _, e := range r.Events {
		if through[e.Address] == nil {
			through[e.Address] = make(map[int]bool)
		}
		through[e.Address][e.Session] = true
		if e.Kind != Read {
			writers[e.Session] = true
		}
	}
	for address, sessions := range through {
		if len(sessions) != 8 {
			t.Errorf("%d sessions came to %s", len(sessions), address)
		}
	}
	if len(through) != 2 || len(writers) != 5 {
		t.Errorf("%d addresses, %d writers", len(through), len(writers))
	}
}

// TestEverySessionEndIsRecorded checks that the result records a session that ends because SHOW
// fails. Callers rely on every early end being recorded.
func TestEverySessionEndIsRecorded(t *testing.T) {
	refusal, err := (&pgproto3.ErrorResponse{Severity: "ERROR", Code: "57P03", Message: "not now"}).Encode(nil)
	pgtest.Must(t, err)
	at := pgtest.NewSpoiler(t, singleServer.Addr(), func([]byte) pgtest.Meddler {
		return func(client io.Writer, msg []byte) (bool, error) {
			refuses := bytes.Contains(msg, []byte("SHOW\x00"))
			if refuses {
				msg = refusal
			}
			_, err := client.Write(msg)
			return refuses, err
		}
	})
	r := mustRun(t, Options{
		Addresses: []string{at.Addr()}, Sessions: 1, Pairs: 10, Mix: map[Protocol]int{Simple: 1},
		Token: "application_name", MoveEvery: 2,
	})
	if r.Sessions != 5 || len(r.EndReasons) != 5 {
		t.Errorf("%d sessions, ends %v", r.Sessions, r.EndReasons)
	}
}

// TestLostConnections checks that terminated sessions are counted and replaced, and that writes of
// unknown outcome cause no violations.
func TestLostConnections(t *testing.T) {
	pgtest.Long(t)
	ended := false
	r := mustRun(t, Options{
		Addresses: []string{singleServer.Addr()},
		Sessions:  8,
		Duration:  3 * time.Second,
		InjectFaults: func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, singleServer.URL("postgres"))
			if err != nil {
				return err
			}
			defer conn.Close(context.WithoutCancel(ctx))
			for range 5 {
				time.Sleep(200 * time.Millisecond)
				if _, err := conn.Exec(ctx, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
					WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()`); err != nil {
					return err
				}
			}
			<-ctx.Done()
			ended = true
			return ctx.Err()
		},
	})
	if !r.Satisfies(allGuarantees...) {
		t.Error("violations on a single server")
	}
	if r.Errors["57P01"] == 0 || r.Sessions <= 8 {
		t.Errorf("%d connections, errors %v: no session was terminated", r.Sessions, r.Errors)
	}
	if !ended {
		t.Error("did not wait for the faults to end")
	}
}

// TestCancel checks that canceling the context ends a run promptly and without errors.
func TestCancel(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	r, err := Run(ctx, Options{
		Addresses: []string{singleServer.Addr()},
		Sessions:  4,
		Duration:  time.Hour,
		InjectFaults: func(context.Context) error {
			time.Sleep(300 * time.Millisecond)
			cancel()
			return nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	wantNoErrors(t, r)
	if !r.Satisfies(allGuarantees...) || r.Writes == 0 {
		t.Errorf("unexpected result: %v", r)
	}
}

func TestUnreachableAddress(t *testing.T) {
	if _, err := Run(t.Context(), Options{Addresses: []string{"127.0.0.1:1"}}); err == nil {
		t.Error("set up without a server")
	}
	if _, err := Run(t.Context(), Options{}); err == nil {
		t.Error("ran without an address")
	}
}

// TestTwoLeadersAreCaught promotes a follower while the leader still runs, and checks that Run
// reports the forked versions of the shared rows.
func TestTwoLeadersAreCaught(t *testing.T) {
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := c.Leader(), c.Followers()[0]
	r := mustRun(t, Options{
		Addresses: []string{leader.Addr(), follower.Addr()},
		Sessions:  8,
		Pairs:     20,
		Ready: func(ctx context.Context) error {
			if err := c.WaitStreaming(ctx); err != nil {
				return err
			}
			return follower.Promote(ctx)
		},
	})
	wantNoErrors(t, r)
	if r.Faults[Forked] == 0 {
		t.Error("no fork was found with two leaders")
	}
	if r.Faults[Stale]+r.Faults[Backward]+r.Faults[Unwritten] > 0 {
		t.Error("each session saw one leader only, so nothing else is wrong")
	}
}

// TestRefusedStatements checks that errors are counted by SQLSTATE, that sessions continue after
// them, and that a failed write does not count as written. An error listed in Options.EndsSession
// must start a new session.
func TestRefusedStatements(t *testing.T) {
	pgtest.Long(t)
	const lockNotAvailable = "55P03"
	o := Options{
		Addresses: []string{singleServer.Addr()},
		Sessions:  16,
		Pairs:     40,
		Mix:       map[Protocol]int{Transaction: 2, Multi: 2, Pipelined: 1},
		Params:    map[string]string{"lock_timeout": "1"},
	}
	r := mustRun(t, o)
	if !r.Satisfies(allGuarantees...) || r.Errors[lockNotAvailable] == 0 || len(r.Errors) != 1 || r.Sessions != 16 {
		t.Errorf("%d sessions, errors %v", r.Sessions, r.Errors)
	}
	o.EndsSession = []string{lockNotAvailable}
	r = mustRun(t, o)
	if !r.Satisfies(allGuarantees...) || r.Sessions <= 16 {
		t.Errorf("%d sessions, errors %v", r.Sessions, r.Errors)
	}
}

func TestOutcomeOf(t *testing.T) {
	responses := []response{
		{results: []result{{tag: "INSERT 0 1"}}},
		{err: &pgconn.PgError{Code: "23505"}},
		{err: &pgconn.PgError{Code: "08007"}},
		{err: &pgconn.PgError{Code: "40003"}},
	}
	for i, want := range []Outcome{Acked, Failed, Unknown, Unknown, Unknown} {
		if got := outcomeOf(responses, i); got != want {
			t.Errorf("answer %d: %v, want %v", i, got, want)
		}
	}
}

// TestDescribeMismatch checks that a response that belongs to another request is detected.
func TestDescribeMismatch(t *testing.T) {
	ask := request{statements: []statement{{sql: statementSQL[updateOwn]}, {sql: statementSQL[readOwn]}}}
	for _, test := range []struct {
		name    string
		request request
		tags    []string
		garbled bool
	}{
		{"as asked", ask, []string{"UPDATE 1", "SELECT 1"}, false},
		{"one short", ask, []string{"UPDATE 1"}, true},
		{"one too many", ask, []string{"UPDATE 1", "SELECT 1", "SELECT 1"}, true},
		{"another's", ask, []string{"UPDATE 1", "DELETE 1"}, true},
		{"failed commit", request{statements: []statement{{sql: "COMMIT"}}}, []string{"ROLLBACK"}, false},
	} {
		var a response
		for _, tag := range test.tags {
			a.results = append(a.results, result{tag: tag})
		}
		if why := describeMismatch(test.request, a); (why != "") != test.garbled {
			t.Errorf("%s: %q", test.name, why)
		}
	}
}
