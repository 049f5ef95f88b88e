package exchange

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/wire"
)

var readyMessage = wire.AppendReadyForQuery(nil, wire.Idle)

func errorMessage(code, text string) []byte {
	return (&wire.Error{Code: code, Message: text}).Append(nil)
}

// typesOf returns the types of the messages in a buffer.
func typesOf(data []byte) (types string) {
	for len(data) > 0 {
		typ, size, _, _ := wire.Header(data)
		types, data = types+string(typ), data[size:]
	}
	return types
}

func pendingTypes(x *Exchange) (types string) {
	for _, st := range x.Pending() {
		types += string(st.Type)
	}
	return types
}

// ofClient returns an exchange with messages of a client that are all queued.
func ofClient(types string) *Exchange {
	x := new(Exchange)
	for _, typ := range []byte(types) {
		x.Track(Step{Type: typ, Size: wire.HeaderLen})
	}
	x.MarkQueued()
	return x
}

func buffered(data []byte) *wire.Buffer {
	in := new(wire.Buffer)
	in.Attach(data)
	in.Filled(len(data))
	return in
}

// A message without a step, or a step without a message, would give every later response to the wrong message.
func TestEachInternalMessageHasItsStep(t *testing.T) {
	x := new(Exchange)
	x.Query("q", Step{})
	x.ExtendedQuery("q")
	x.Command("q")
	x.UnnamedCommand("q", PurposeSyncSettings)
	x.OpenPortal("q")
	x.Execute(InternalName, 1, Step{})
	x.ParseAsScratch(parseBody("q"))
	x.DescribeStatement("s", Step{})
	x.Sync()
	x.Call(1, ResultLSN)
	if sent, awaited := typesOf(x.Out), pendingTypes(x); sent != awaited || len(x.Unsent()) > 0 {
		t.Errorf("messages %s, steps %s", sent, awaited)
	}
	if slices.ContainsFunc(x.Steps, func(st Step) bool { return st.Action != ActionConsume }) {
		t.Error("the client would get a response")
	}
}

// TestResponsesReachTheirSteps plays random pipelines against a model of a server, which fails random messages.
func TestResponsesReachTheirSteps(t *testing.T) {
	responses := map[byte][]string{'P': {"1"}, 'B': {"2"}, 'C': {"3"}, 'D': {"tT", "n"}, 'E': {"C", "DNDC", "I", "Ds"}, 'Q': {"TDCCZ", "IZ"}, 'S': {"Z", "SZ"}}
	for seed := range uint64(500) {
		rng, types := rand.New(rand.NewPCG(seed, 0)), ""
		for range rng.IntN(20) {
			types += string("PBCDEEQS"[rng.IntN(8)])
		}
		x, onConn, skipping := ofClient(types+"S"), new(backend.Statements), false
		for i, sent := range []byte(types + "S") {
			if skipping = skipping && sent != wire.Sync; skipping {
				continue
			}
			response := responses[sent][rng.IntN(len(responses[sent]))]
			if rng.IntN(6) == 0 && sent != wire.Sync {
				if response, skipping = "EZ", sent != wire.Query; skipping {
					response = "E"
				}
			}
			for _, typ := range []byte(response) {
				if err := x.CheckType(typ); err != nil || x.Answered() != i {
					t.Fatalf("seed %d, %s: %c for message %d goes to message %d: %v", seed, types, typ, i, x.Answered(), err)
				}
				switch st := x.Oldest(); {
				case typ == wire.ReadyForQuery:
					if _, err := x.ReceiveReady(readyMessage, onConn); err != nil {
						t.Fatalf("seed %d: %v", seed, err)
					}
				case typ == wire.ErrorResponse:
					if x.ReceiveError(errorMessage("22012", ""), onConn); !st.IsSimple() {
						x.SkipToSync(nil, onConn)
					}
				case st.IsEndedBy(typ):
					x.Complete(typ, onConn)
				}
			}
		}
		if x.HasPending() || x.ReadyStatus != wire.Idle {
			t.Fatalf("seed %d, %s: %s is pending", seed, types, pendingTypes(x))
		}
	}
}

func TestUnexpectedResponses(t *testing.T) {
	internal := new(Exchange)
	internal.Query("copy", Step{})
	_, early := ofClient("ES").ReceiveReady(readyMessage, nil)
	for name, err := range map[string]error{
		"a row while idle":          new(Exchange).CheckType(wire.DataRow),
		"authentication":            ofClient("Q").CheckType(wire.Authentication),
		"COPY in an internal query": internal.CheckType(wire.CopyInResponse),
		"ready before the Sync":     early,
	} {
		if err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
	if err := new(Exchange).CheckType(wire.NotificationResponse); err != nil {
		t.Errorf("a notification while idle: %v", err)
	}
}

func TestErrorUndoesSkippedMessages(t *testing.T) {
	x, onConn := ofClient("E"), new(backend.Statements)
	onConn.Add(1)
	onConn.Remove(1)
	x.CloseStatement("old", Step{Stmt: &prepared.Statement{ID: 1}})
	onConn.Add(2)
	x.Parse("new", nil, Step{Stmt: &prepared.Statement{ID: 2}})
	in := buffered([]byte("batchnext"))
	x.BatchLen = len("batch")
	if x.SkipToSync(in, onConn) || !x.IsSkipping() || !x.ExpectsClientInput(nil) || string(in.Bytes()) != "next" {
		t.Errorf("without a Sync: skipping is %t, and the input is %q", x.IsSkipping(), in.Bytes())
	}
	if !onConn.Has(1) || onConn.Has(2) {
		t.Errorf("the connection has the closed statement: %t, and the prepared one: %t", onConn.Has(1), onConn.Has(2))
	}
}

func TestRetryKeepsOnlyClientsMessages(t *testing.T) {
	x := ofClient("P")
	x.Steps[0].Applied = true
	x.DescribeStatement("s", Step{})
	x.Track(Step{Type: wire.Sync, Size: wire.HeaderLen})
	x.Complete(wire.ParseComplete, nil)
	x.Wrote(len(x.Out))
	again := x.Retry()
	if got := pendingTypes(&again); got != "PS" || len(again.Unsent()) != 2 || again.SentToServer || !again.Steps[0].ResponseDiscarded {
		t.Errorf("got %s, %+v", got, again)
	}
}

func TestFindStatementSeesPendingMessages(t *testing.T) {
	registry := prepared.NewRegistry(new(atomic.Int64))
	known, old, parsed := prepared.NewSet(registry), registry.Acquire("", nil, parseBody("old"), 0), new(prepared.Statement)
	known.Remember("s", old)
	x := new(Exchange)
	for i, tt := range []struct {
		step Step
		want *prepared.Statement
	}{
		{Step{Type: wire.Close, TargetType: 'P', Name: "s"}, old},
		{Step{Type: wire.Parse, Name: "s", Stmt: parsed, Form: FormDuplicateName}, old},
		{Step{Type: wire.Close, TargetType: 'S', Name: "s"}, nil},
		{Step{Type: wire.Parse, Name: "s", Stmt: parsed}, parsed},
	} {
		x.FindStatement([]byte("s"), &known) // caches that nothing is pending
		if x.Add(tt.step); x.FindStatement([]byte("s"), &known) != tt.want || x.NamedStatements(&known)["s"] != tt.want {
			t.Errorf("message %d gives another statement", i)
		}
	}
	if x.Abandon(nil); x.FindStatement([]byte("s"), &known) != old {
		t.Error("skipped messages count")
	}
}

func TestResultTypeCheckWithholdsOutput(t *testing.T) {
	x, onConn := new(Exchange), new(backend.Statements)
	for range 2 {
		x.CheckResultType("s", new(prepared.Statement))
		x.Execute("", 0, Step{})
	}
	send := func(want string) {
		t.Helper()
		out := x.Sendable()
		if x.Wrote(len(out)); typesOf(out) != want {
			t.Fatalf("sent %q, want %q", typesOf(out), want)
		}
	}
	send("DH")
	send("")
	x.FailResultTypeCheck()
	send("CD")
	if st := x.Oldest(); st.IsEndedBy(wire.CloseComplete) || st.ErrorOverride == nil {
		t.Error("the check does not await its error")
	}
	x.SkipToSync(new(wire.Buffer), onConn)
	send("EDHE")
}

func TestCopyIn(t *testing.T) {
	x := ofClient("ES")
	if x.BeginCopyIn(new(wire.Buffer)) || pendingTypes(x) != "E" || !x.AwaitingSync {
		t.Fatalf("the ignored Sync counts: %s", pendingTypes(x))
	}
	in := buffered(wire.AppendEmpty(wire.AppendEmpty(wire.AppendEmpty(nil, wire.CopyData), wire.CopyDone), wire.Sync))
	if _, err := x.ForwardCopyData(in); err != nil || x.IsCopying() || typesOf(x.Out) != "dc" || typesOf(in.Bytes()) != "S" {
		t.Errorf("forwarded %s, and left %s: %v", typesOf(x.Out), typesOf(in.Bytes()), err)
	}

	x = ofClient("EBS")
	if !x.BeginCopyIn(new(wire.Buffer)) {
		t.Fatal("a Bind during COPY is accepted")
	}
	x.AbortCopyIn()
	if got := x.ReceiveError(errorMessage("08P01", "type 0x43"), nil); typesOf(x.Out) != "B" || !bytes.Contains(got, []byte("type 0x42")) {
		t.Errorf("sent %s, and the error is %q", typesOf(x.Out), got)
	}
}

func TestFailedCopyMayAnswerEachSync(t *testing.T) {
	for readies := 1; readies <= 2; readies++ {
		x, in := ofClient("ES"), buffered(wire.AppendEmpty(nil, wire.CopyDone))
		x.BeginCopyIn(in)
		if _, err := x.ForwardCopyData(in); err != nil {
			t.Fatal(err)
		}
		x.Track(Step{Type: wire.Sync})
		x.ReceiveError(errorMessage("P0001", ""), nil)
		x.SkipToSync(in, nil)
		for range readies {
			if _, err := x.ReceiveReady(readyMessage, nil); err != nil {
				t.Fatal(err)
			}
			if x.MayGetExtraReady() {
				x.MarkEndOfCopy()
			}
		}
		if got := pendingTypes(x); got != "CS" {
			t.Errorf("after %d ReadyForQuery messages, %q is pending", readies, got)
		}
	}
}

func TestFailedCopySkipsAllOfABatchOrNothing(t *testing.T) {
	for skipped, wantSkipping := range map[byte]bool{wire.CopyDone: false, wire.Flush: false, wire.Parse: true, wire.Query: true} {
		x, in := ofClient("ES"), new(wire.Buffer)
		x.BeginCopyIn(in)
		x.ReceiveError(errorMessage("P0001", ""), nil)
		x.SkipToSync(in, nil)
		x.RecordSkipped(skipped)
		st, err := x.ReceiveReady(readyMessage, nil)
		if err != nil || x.IsSkipping() != wantSkipping || (st.Action == ActionConsume) != wantSkipping {
			t.Errorf("%c: skipping is %v: %v", skipped, x.IsSkipping(), err)
		}
	}
}
