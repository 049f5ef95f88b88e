package session_test

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/wire"
)

// faultyServerFixture is a proxy whose server connections inject invalid messages for one client,
// the victim. A bystander session must keep working.
type faultyServerFixture struct {
	hostileFixture
	fault     atomic.Pointer[serverFault]
	numFaults int    // number of faults checked so far
	turns     []turn // the victim's requests
}

// serverFault describes the bytes to inject into the server's responses to the victim, and when.
type serverFault struct {
	at          int32 // index of the target message, counted over all the victim's connections
	where       byte  // modulo 3: inject before, instead of, or after the target message
	then        byte  // even: close the connection afterwards; odd: continue
	text        []byte
	flood       func(b []byte, i int) []byte // if set, generates floodBytes of data to send after text
	numMessages atomic.Int32
	injected    atomic.Bool
}

// victimAppPrefix is the application_name prefix of the clients whose server connections get
// faults. Each victim has a unique name, so that it shares no connection with earlier victims.
const victimAppPrefix = "hostile_victim"

// isolatingOptions returns startup options that restrict connection sharing to clients with the
// same name. SET cannot change post_auth_delay, so connections must be opened with these options.
func isolatingOptions(name string) string { return "-c post_auth_delay=0 -c application_name=" + name }

var errFaultClosesConn = errors.New("fault closes the connection")

func newFaultyServerFixture(t testing.TB) *faultyServerFixture {
	b := &faultyServerFixture{turns: victimTurns()}
	spoil := func(opening []byte) pgtest.Meddler {
		plan := b.fault.Load()
		if plan == nil || !bytes.Contains(opening, []byte(victimAppPrefix)) {
			return nil
		}
		return plan.relayMessage
	}
	b.proxy = startProxy(t, nil, func(s *settings) {
		s.silence()
		s.pool.Size = 4
		s.pool.Connect = time.Second
		s.session.LeaderWait = time.Second
		for _, n := range sharedCluster(t).Nodes() {
			s.addresses = append(s.addresses, pgtest.NewSpoiler(t, n.Addr(), spoil).Addr())
		}
	})
	b.awaitFollowers(t, 2)
	b.bystander = b.dialRaw(t, nil)
	return b
}

// relayMessage forwards one server message to the proxy, and injects the fault if it is the target
// message.
func (l *serverFault) relayMessage(proxy io.Writer, msg []byte) (spoilt bool, err error) {
	if l.numMessages.Add(1)-1 != l.at {
		_, err = proxy.Write(msg)
		return false, err
	}
	l.injected.Store(true)
	switch l.where % 3 {
	case 0:
		msg = slices.Concat(l.text, msg)
	case 1:
		msg = l.text
	case 2:
		if _, err := proxy.Write(msg); err != nil {
			return true, err
		}
		time.Sleep(time.Millisecond) // let the proxy process the real message first
		msg = l.text
	}
	_, err = proxy.Write(msg)
	var much []byte
	for sent, i := 0, 0; err == nil && l.flood != nil && sent < floodBytes; sent += len(much) {
		for much = much[:0]; len(much) < 32<<10; i++ {
			much = l.flood(much, i)
		}
		_, err = proxy.Write(much)
	}
	if err == nil && l.then%2 == 0 {
		err = errFaultClosesConn
	}
	return true, err
}

// floodBytes is how much data a flooding server sends. It exceeds the garbage that the proxy and
// the test allocate in the meantime.
const floodBytes = 60 << 20

// victimTurns returns the victim's requests, which cover most protocol features.
func victimTurns() []turn {
	return []turn{
		query("select 1"),
		query("set lock_timeout = 815"),
		messageTurn(parse("s", "select $1::int + g from generate_series(1, 4) g"), describeMsg('S', "s"), bind("", "s", "2"), execute("", 2), execute("", 0), sync),
		query("begin"), query("insert into hostile_server values (1)"), query("savepoint a"), query("select 1/0"), query("rollback to a"), query("commit"),
		messageTurn(parse("", "insert into hostile_server values (2)"), bind("", ""), execute("", 0), sync),
		query("copy hostile_server from stdin"),
		rawTurn(wireBytes(&pgproto3.CopyData{Data: []byte("3\n")}, &pgproto3.CopyDone{})),
		query("copy hostile_server to stdout"),
		query("begin isolation level repeatable read read only; select * from hostile_server"), query("commit"),
		query("listen hostile_server"), query("notify hostile_server, 'a'"), query("unlisten *"),
		query("prepare p as select 1"), query("execute p"), query("deallocate all"),
		messageTurn(&pgproto3.FunctionCall{Function: 1598}),
		query("select * from hostile_server"),
		query("show lsnproxy.node"),
	}
}

// checkFault runs a victim session with the given fault. It checks that the victim gets a response
// or is disconnected, that the proxy does not panic, that the bystander is served, and that the
// next client gets a working connection.
func (b *faultyServerFixture) checkFault(t testing.TB, l *serverFault) {
	t.Helper()
	b.fault.Store(l)
	name := victimAppPrefix + strconv.Itoa(b.numFaults)
	b.numFaults++
	b.runVictim(t, name, l)
	b.fault.Store(nil)
	l.numMessages.Add(1 << 20) // skip the target message, so that the fault cannot fire later
	b.bystander.t = t          // the fuzzer passes a new t for each input
	b.bystander.expect(query("select 1"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	eventually(t, "the victim's session to end", func() bool { return b.server.Stat().Connected == 1 })
	if st := b.server.Stat(); st.Panics > 0 {
		t.Fatalf("panic by %q at %d, %d, %d", l.text, l.at, l.where, l.then)
	}
	after := b.dialRaw(t, map[string]string{"options": isolatingOptions(name)})
	after.expect(query("select 2"), "RowDescription", "DataRow 2", "CommandComplete SELECT 1", "ReadyForQuery I")
	after.expect(query("begin"), "CommandComplete BEGIN", "ReadyForQuery T")
	after.expect(query("rollback"), "CommandComplete ROLLBACK", "ReadyForQuery I")
	_ = after.conn.Close()
	eventually(t, "all connections to be idle", func() bool {
		for _, s := range b.pool.Stat() {
			if s.Open != s.Idle {
				return false
			}
		}
		return true
	})
}

// runVictim logs in and sends the requests, until the connection closes or a response is invalid.
func (b *faultyServerFixture) runVictim(t testing.TB, name string, l *serverFault) {
	t.Helper()
	conn, err := net.Dial("tcp", b.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	heard := bufio.NewReaderSize(idleTimeoutConn{conn}, 64<<10)
	startup := &pgproto3.StartupMessage{
		ProtocolVersion: pgproto3.ProtocolVersion30,
		Parameters:      map[string]string{"user": "postgres", "database": "postgres", "options": isolatingOptions(name)},
	}
	said, copies := wireBytes(startup), false
	for i, turn := range append([]turn{{}}, b.turns...) {
		if i > 0 {
			said = turn.bytes()
		}
		if turn.raw != nil && !copies { // send COPY data only in copy-in mode
			continue
		}
		if _, err := conn.Write(said); err != nil {
			return
		}
		if copies, err = readUntilReady(heard); err != nil {
			if isTimeout(err) {
				t.Fatalf("turn %d is neither answered nor dropped after %q at %d, %d, %d", i, l.text, l.at, l.where, l.then)
			}
			return
		}
	}
}

// idleTimeoutConn is a connection whose reads time out after 20 seconds without data.
type idleTimeoutConn struct{ net.Conn }

func (p idleTimeoutConn) Read(b []byte) (int, error) {
	_ = p.SetReadDeadline(time.Now().Add(20 * time.Second))
	return p.Conn.Read(b)
}

var errInvalidLength = errors.New("invalid message length")

// readUntilReady discards messages up to ReadyForQuery or CopyInResponse, and reports whether a
// COPY has begun.
func readUntilReady(conn *bufio.Reader) (copies bool, err error) {
	for {
		head, err := conn.Peek(wire.HeaderLen)
		if err != nil {
			return false, err
		}
		typ, size := head[0], binary.BigEndian.Uint32(head[1:])
		if size < 4 {
			return false, errInvalidLength
		}
		if _, err := conn.Discard(1 + int(size)); err != nil {
			return false, err
		}
		if typ == wire.ReadyForQuery || typ == wire.CopyInResponse {
			return typ == wire.CopyInResponse, nil
		}
	}
}

// faultPayloads returns byte sequences that are invalid from a server, either always or at most
// points in a session.
func faultPayloads() [][]byte {
	all := [][]byte{
		nil,
		[]byte("HTTP/1.1 400 Bad Request\r\n\r\n"),
		make([]byte, 64),
		bytes.Repeat([]byte{0xff}, 64),
	}
	for _, typ := range "ZDTECS1232nsKRNAvGHWVdcI\x00\xff" { // headers without a body, mostly with invalid or huge lengths
		for _, size := range []uint32{0, 3, 4, 5, 6, 1 << 20, 1<<30 - 1, 1 << 31, 0xffffffff} {
			all = append(all, binary.BigEndian.AppendUint32([]byte{byte(typ)}, size))
		}
	}
	for _, m := range []pgproto3.BackendMessage{
		&pgproto3.ReadyForQuery{TxStatus: 'I'}, &pgproto3.ReadyForQuery{TxStatus: 'T'}, &pgproto3.ReadyForQuery{TxStatus: 'E'}, &pgproto3.ReadyForQuery{TxStatus: 'x'},
		&pgproto3.ParseComplete{}, &pgproto3.BindComplete{}, &pgproto3.CloseComplete{}, &pgproto3.NoData{}, &pgproto3.PortalSuspended{},
		&pgproto3.EmptyQueryResponse{}, &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}, &pgproto3.CommandComplete{},
		&pgproto3.RowDescription{}, &pgproto3.RowDescription{Fields: []pgproto3.FieldDescription{{Name: []byte("x")}}}, &pgproto3.ParameterDescription{},
		&pgproto3.DataRow{}, &pgproto3.DataRow{Values: [][]byte{nil}}, &pgproto3.DataRow{Values: [][]byte{[]byte("1")}}, &pgproto3.DataRow{Values: make([][]byte, 1000)},
		&pgproto3.CopyInResponse{}, &pgproto3.CopyOutResponse{}, &pgproto3.CopyBothResponse{}, &pgproto3.CopyData{Data: []byte("x")}, &pgproto3.CopyDone{},
		&pgproto3.FunctionCallResponse{}, &pgproto3.FunctionCallResponse{Result: []byte{1}}, &pgproto3.FunctionCallResponse{Result: make([]byte, 8)},
		&pgproto3.AuthenticationOk{}, &pgproto3.AuthenticationCleartextPassword{}, &pgproto3.BackendKeyData{ProcessID: 1, SecretKey: make([]byte, 4)},
		&pgproto3.NotificationResponse{PID: 1, Channel: "c"}, &pgproto3.NoticeResponse{Message: "n"}, &pgproto3.NoticeResponse{},
		&pgproto3.ErrorResponse{}, &pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: "25006", Message: "m"},
		&pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: "26000", Message: "lsnproxy:1"},
		&pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: "40001", Message: "m", Routine: "GetSerializableTransactionSnapshot"},
		&pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: "0A000", Message: "m", Routine: "RevalidateCachedQuery"},
		&pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: "57P01", Message: "m"},
		&pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: "08P01", Message: "m"},
		&pgproto3.ParameterStatus{Name: "client_encoding", Value: "SJIS"}, &pgproto3.ParameterStatus{Name: "standard_conforming_strings", Value: "off"},
		&pgproto3.ParameterStatus{Name: "TimeZone", Value: "\xff'"}, &pgproto3.ParameterStatus{Name: "", Value: ""}, &pgproto3.ParameterStatus{Name: "role", Value: "none"},
		&pgproto3.ParameterStatus{Name: "lsnproxy.token", Value: "x"}, &pgproto3.ParameterStatus{Name: "; DROP TABLE hostile_server", Value: "'"},
	} {
		b := encode(m)
		all = append(all, b, slices.Concat(b, b), b[:len(b)-1], bytes.Repeat(b, 1000))
	}
	return all
}

func startHostileServer(t testing.TB) *faultyServerFixture {
	createTable(t, "hostile_server")
	return newFaultyServerFixture(t)
}

// approxServerMessages is roughly the number of server messages that victimTurns causes.
const approxServerMessages = 280

// TestHostileServer injects invalid server messages at random points of a session.
func TestHostileServer(t *testing.T) {
	t.Parallel()
	checkRandomFaults(t, rand.New(rand.NewPCG(4, 1)), pgtest.Size(15, 150))
}

// TestFatalErrorWhileTransactionMoves replaces each server message of transactions that change servers,
// one at a time, with a FATAL error. The session must keep nothing of the lost connection's input.
func TestFatalErrorWhileTransactionMoves(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	b := newFaultyServerFixture(t)
	const needsLeader = "select pg_advisory_xact_lock_shared(815)"
	b.turns = []turn{
		query("begin read only"), query("select 1"), query(needsLeader), query("commit"),
		query("begin"), query("select 1"), query("savepoint a"), query("select 1/0"), query("rollback to a"), query(needsLeader), query("commit"),
	}
	fatal := encode(&pgproto3.ErrorResponse{
		Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: "40001", Message: "terminating connection due to conflict with recovery",
	})
	for at := int32(0); ; at++ {
		l := &serverFault{at: at, where: 1, text: fatal}
		if b.checkFault(t, l); !l.injected.Load() {
			if at < 2*int32(len(b.turns)) {
				t.Errorf("the session had only %d server messages", at)
			}
			return
		}
	}
}

// checkRandomFaults checks n random faults, and that at least half of them were injected.
func checkRandomFaults(t *testing.T, rng *rand.Rand, n int) {
	b := startHostileServer(t)
	all, injected := faultPayloads(), 0
	for range n {
		l := &serverFault{at: rng.Int32N(approxServerMessages), where: byte(rng.Uint32()), then: byte(rng.Uint32()), text: all[rng.IntN(len(all))]}
		b.checkFault(t, l)
		if l.injected.Load() {
			injected++
		}
	}
	if injected < n/2 {
		t.Errorf("only %d of %d faults were injected: approxServerMessages is too high", injected, n)
	}
}

// TestServerThatDoesNotStop floods the proxy with server messages of one kind. The proxy must not
// accumulate them in memory or stall.
func TestServerThatDoesNotStop(t *testing.T) {
	pgtest.Long(t)
	checkFloods(t, rand.New(rand.NewPCG(5, 1)))
}

func checkFloods(t *testing.T, rng *rand.Rand) {
	b := startHostileServer(t)
	kinds := map[string]func(b []byte, i int) []byte{
		"notices":       repeatMessage(&pgproto3.NoticeResponse{Severity: "NOTICE", Code: "00000", Message: "again"}),
		"errors":        repeatMessage(&pgproto3.ErrorResponse{Severity: "ERROR", Code: "22012", Message: "again"}),
		"notifications": repeatMessage(&pgproto3.NotificationResponse{PID: 1, Channel: "c", Payload: strings.Repeat("again", 20)}),
		"rows":          repeatMessage(&pgproto3.DataRow{Values: [][]byte{[]byte("again")}}),
		"long rows":     repeatMessage(&pgproto3.DataRow{Values: [][]byte{make([]byte, 100_000)}}),
		"descriptions":  repeatMessage(&pgproto3.RowDescription{Fields: []pgproto3.FieldDescription{{Name: []byte("x")}}}),
		"completions":   repeatMessage(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}),
		"preparations":  repeatMessage(&pgproto3.ParseComplete{}),
		"one row":       endlessMessage(wire.DataRow),
		"one error":     endlessMessage(wire.ErrorResponse),
		"one value":     endlessMessage(wire.FunctionCallResponse),
		"zeros":         func(b []byte, _ int) []byte { return append(b, 0) },
		"parameters": func(b []byte, i int) []byte {
			b, _ = (&pgproto3.ParameterStatus{Name: "p" + strconv.Itoa(i), Value: "v"}).Encode(b)
			return b
		},
	}
	for _, name := range slices.Sorted(maps.Keys(kinds)) {
		t.Run(name, func(t *testing.T) {
			before := memoryInUse()
			most := watchMemory(t)
			at := rng.Int32N(approxServerMessages)
			b.checkFault(t, &serverFault{at: at, where: byte(rng.Uint32()), flood: kinds[name]})
			if peak := most(); peak > before+floodBytes {
				t.Errorf("from %d to %d MB, at message %d", before>>20, peak>>20, at)
			}
		})
	}
}

// repeatMessage returns a flood generator that repeats m.
func repeatMessage(m pgproto3.BackendMessage) func(b []byte, i int) []byte {
	encoded := encode(m)
	return func(b []byte, _ int) []byte { return append(b, encoded...) }
}

// endlessMessage returns a flood generator for a single message that is longer than floodBytes.
func endlessMessage(typ byte) func(b []byte, i int) []byte {
	return func(b []byte, i int) []byte {
		if i == 0 {
			b = append(binary.BigEndian.AppendUint32(append(b, typ), 1<<30-1), "SERROR\x00M"...)
		}
		return append(b, "xxxxxxxxxxxxxxxx"...)
	}
}

func encode(m pgproto3.BackendMessage) []byte {
	b, err := m.Encode(nil)
	if err != nil {
		panic(err)
	}
	return b
}

// watchMemory samples memory use every 20 ms. The returned function stops the sampling and returns
// the peak.
func watchMemory(t *testing.T) (most func() uint64) {
	stop, peak := make(chan struct{}), make(chan uint64)
	go func() { // exits when stop is closed
		var m uint64
		for {
			select {
			case <-stop:
				peak <- m
				return
			case <-time.After(20 * time.Millisecond):
				m = max(m, memoryInUse())
			}
		}
	}()
	return func() uint64 {
		close(stop)
		return <-peak
	}
}

// FuzzHostileServer searches for server output that makes the proxy panic, hang, or fail another
// session. Its corpus is in testdata.
func FuzzHostileServer(f *testing.F) {
	b := startHostileServer(f)
	f.Fuzz(func(t *testing.T, text []byte, at uint16, how byte) {
		b.checkFault(t, &serverFault{at: int32(at % approxServerMessages), where: how % 3, then: how / 3, text: text})
	})
}
