package backend_test

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// server is a leader without followers, shared by the tests. Each test must undo its changes.
var server *pgcluster.Node

func TestMain(m *testing.M) {
	if address := os.Getenv(childAddressVariable); address != "" {
		runChild(address)
		return
	}
	os.Exit(pgtest.Lone(m, &server, func() error { return goleak.Find() }))
}

// Short names for the helpers of package pgtest.
var must, soon, eventually = pgtest.Must, pgtest.Soon, pgtest.Eventually

// superuserLogin returns the superuser's Login. params are extra startup parameters, as name and
// value pairs.
func superuserLogin(params ...string) backend.Login {
	login := backend.Login{User: "postgres", Database: "postgres"}
	for i := 0; i < len(params); i += 2 {
		login.Params = append(login.Params, wire.Param{Name: params[i], Value: params[i+1]})
	}
	return login
}

// runSQL runs statements on the shared server as the superuser.
func runSQL(t testing.TB, text string) [][]string {
	t.Helper()
	rows, err := backend.Ask(soon(t), server.Addr(), superuserLogin(), text)
	must(t, err)
	return rows
}

// expectRefused dials and fails the test unless the server rejects the login with the given
// SQLSTATE.
func expectRefused(t testing.TB, address string, login backend.Login, code string) *pgconn.PgError {
	t.Helper()
	c, err := backend.Dial(soon(t), 0, address, login)
	if err == nil {
		c.Close()
		t.Fatalf("was let in, want SQLSTATE %s", code)
	}
	var pg *pgconn.PgError
	if !errors.As(err, &pg) || pg.Code != code {
		t.Fatalf("%v, want SQLSTATE %s", err, code)
	}
	return pg
}

// expectUnavailable dials and fails the test unless the error is classified as Unavailable.
func expectUnavailable(t testing.TB, address string) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	c, err := backend.Dial(ctx, 0, address, superuserLogin())
	if err == nil {
		c.Close()
		t.Fatalf("there is a server at %s", address)
	}
	if !backend.Unavailable(err) {
		t.Errorf("%v does not count as unavailable", err)
	}
	return err
}

// runnerFunc adapts a function to the reactor.Runner interface.
type runnerFunc func(*reactor.Task)

func (f runnerFunc) Run(t *reactor.Task) { f(t) }

// newEngine starts an engine that ends with the test.
func newEngine(t testing.TB, loops int) *reactor.Engine {
	t.Helper()
	e, err := reactor.New(reactor.Options{Loops: loops, Stall: time.Minute, Log: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(e.Close)
	return e
}

// runOnLoop runs f as a task of the loop and waits for it to end.
func runOnLoop(t testing.TB, l *reactor.Loop, f func(*reactor.Task)) {
	t.Helper()
	done := make(chan struct{})
	l.Post(func() {
		l.Start(runnerFunc(func(task *reactor.Task) {
			defer close(done)
			f(task)
		}))
	})
	select {
	case <-done:
	case <-time.After(30 * time.Second):
		t.Fatal("a task has not ended after 30 s")
	}
}

// queryValue runs a query from a task and returns the first value of the result, or the SQLSTATE of
// an error.
func queryValue(t testing.TB, c *backend.Conn, query string) string {
	if _, err := c.Net.Write(wire.AppendQuery(nil, query)); err != nil {
		t.Errorf("%s: %v", query, err)
		return ""
	}
	value := ""
	for {
		msg, err := readMessage(c.Net)
		if err != nil {
			t.Errorf("%s: %v", query, err)
			return ""
		}
		switch msg[0] {
		case wire.DataRow:
			if value == "" {
				value = firstColumn(msg)
			}
		case wire.ErrorResponse:
			value = string(wire.Field(msg, 'C'))
		case wire.ReadyForQuery:
			return value
		}
	}
}

// readMessage reads one whole message.
func readMessage(r io.Reader) ([]byte, error) {
	msg := make([]byte, wire.HeaderLen)
	if _, err := io.ReadFull(r, msg); err != nil {
		return nil, err
	}
	_, size, _, err := wire.Header(msg)
	if err != nil {
		return nil, err
	}
	msg = append(msg, make([]byte, size-len(msg))...)
	_, err = io.ReadFull(r, msg[wire.HeaderLen:])
	return msg, err
}

// firstColumn returns the first value of a DataRow.
func firstColumn(msg []byte) string {
	b := wire.Body(msg)[2:]
	n := int32(binary.BigEndian.Uint32(b))
	if n < 0 {
		return "NULL"
	}
	return string(b[4 : 4+n])
}

// relay is a TCP or Unix socket forwarder in front of a server. It records the bytes that clients
// send.
type relay struct {
	ln   net.Listener
	to   string
	work sync.WaitGroup

	mu   sync.Mutex
	sent []byte
}

// newRelay starts a relay in front of the shared server.
func newRelay(t testing.TB, network, address string) *relay {
	t.Helper()
	return newRelayTo(t, server.Addr(), network, address)
}

func newRelayTo(t testing.TB, to, network, address string) *relay {
	t.Helper()
	ln, err := net.Listen(network, address)
	must(t, err)
	r := &relay{ln: ln, to: to}
	r.work.Go(r.accept) // ends when the listener is closed
	t.Cleanup(func() {
		ln.Close()
		r.work.Wait()
	})
	return r
}

func (r *relay) accept() {
	for {
		client, err := r.ln.Accept()
		if err != nil {
			return
		}
		r.work.Go(func() { r.forward(client) }) // ends with the connection
	}
}

func (r *relay) forward(client net.Conn) {
	defer client.Close()
	to, err := net.Dial("tcp", r.to)
	if err != nil {
		return
	}
	r.work.Go(func() {
		_, _ = io.Copy(client, to)
		client.Close()
	})
	defer to.Close()
	b := make([]byte, 4096)
	for {
		n, err := client.Read(b)
		r.mu.Lock()
		r.sent = append(r.sent, b[:n]...)
		r.mu.Unlock()
		if n > 0 {
			_, _ = to.Write(b[:n])
		}
		if err != nil {
			return
		}
	}
}

func (r *relay) clientBytes() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]byte(nil), r.sent...)
}

// countDescriptors returns the number of file descriptors that this process has open.
func countDescriptors(t testing.TB) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	must(t, err)
	return len(all)
}
