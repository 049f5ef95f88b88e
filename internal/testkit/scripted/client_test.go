package scripted_test

import (
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/testkit/scripted"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// Statements that many tests use.
const (
	read  = "select count(*) from t where i = 1"
	write = "insert into t values (1)"
)

// patience is how long a test waits for a response, on the virtual clock.
const patience = 2 * time.Minute

// client is a connection that records when each response arrives.
type client struct {
	t         *testing.T
	cluster   *scripted.Cluster
	conn      net.Conn
	key       pgproto3.BackendKeyData
	sentAt    time.Time
	responses chan response
}

// response holds the messages up to ReadyForQuery, or up to the end of the connection.
type response struct {
	t    *testing.T
	text string // as in "DataRow 1; CommandComplete SELECT 1; ReadyForQuery I", or "FATAL 57P01 ...; EOF"
	at   time.Time
	took time.Duration // since the client's last request
}

// connect logs in through the proxy. Each parameter is "name=value".
func (p *proxy) connect(parameters ...string) *client {
	p.t.Helper()
	return connect(p.t, p.cluster, p.addr, parameters...)
}

// connectAndRun logs in through the proxy and runs the statements.
func (p *proxy) connectAndRun(statements ...string) *client {
	p.t.Helper()
	c := p.connect()
	c.run(statements...)
	return c
}

// dial connects to the proxy without logging in.
func (p *proxy) dial() net.Conn {
	p.t.Helper()
	conn, err := p.cluster.Connect(p.t.Context(), p.addr)
	pgtest.Must(p.t, err)
	return conn
}

func connect(t *testing.T, cluster *scripted.Cluster, address string, parameters ...string) *client {
	t.Helper()
	conn, err := cluster.Connect(t.Context(), address)
	pgtest.Must(t, err)
	c := logIn(t, conn, parameters...)
	c.cluster = cluster
	return c
}

func logIn(t *testing.T, conn net.Conn, parameters ...string) *client {
	t.Helper()
	c := &client{t: t, conn: conn, responses: make(chan response, 10)}
	t.Cleanup(c.close)
	startup := &pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "postgres", "database": "postgres"}}
	for _, p := range parameters {
		name, value, _ := strings.Cut(p, "=")
		startup.Parameters[name] = value
	}
	go c.receive() // ends with the connection
	c.sendMessages(startup).await().expect("ReadyForQuery I")
	return c
}

func (c *client) close() { _ = c.conn.Close() }

// stopReading leaves all further responses in the socket.
func (c *client) stopReading() {
	_ = c.conn.SetDeadline(time.Now())
	c.await()
	_ = c.conn.SetDeadline(time.Time{})
}

func (c *client) receive() {
	var lines []string
	deliver := func() {
		c.responses <- response{t: c.t, text: strings.Join(lines, "; "), at: time.Now()}
		lines = nil
	}
	for frontend := pgproto3.NewFrontend(c.conn, nil); ; {
		switch msg, _ := frontend.Receive(); m := msg.(type) {
		case nil:
			lines = append(lines, "EOF")
			deliver()
			return
		case *pgproto3.BackendKeyData:
			c.key = *m
		case *pgproto3.ParameterStatus, *pgproto3.RowDescription:
		case *pgproto3.ReadyForQuery:
			lines = append(lines, scripted.Format(m))
			deliver()
		default:
			lines = append(lines, scripted.Format(m))
		}
	}
}

// sendMessages sends a request. An error shows in the response, as EOF.
func (c *client) sendMessages(messages ...pgproto3.FrontendMessage) *client {
	var request []byte
	for _, m := range messages {
		request, _ = m.Encode(request)
	}
	time.Sleep(time.Microsecond) // a request is later than the response before it
	c.sentAt = time.Now()
	_, _ = c.conn.Write(request)
	return c
}

func (c *client) send(sql string) *client { return c.sendMessages(&pgproto3.Query{String: sql}) }

// sendExtended prepares a statement under the given name, and executes it.
func (c *client) sendExtended(name, sql string) *client {
	return c.sendMessages(&pgproto3.Parse{Name: name, Query: sql}, &pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{}, &pgproto3.Sync{})
}

// await waits for the next response.
func (c *client) await() response {
	c.t.Helper()
	select {
	case r := <-c.responses:
		r.took = r.at.Sub(c.sentAt)
		return r
	case <-time.After(patience):
		c.t.Fatal("no response")
		return response{}
	}
}

func (c *client) query(sql string) response {
	c.t.Helper()
	return c.send(sql).await()
}

// run runs statements that must succeed.
func (c *client) run(statements ...string) {
	c.t.Helper()
	for _, sql := range statements {
		if r := c.query(sql); !r.succeeded() {
			c.t.Fatalf("%s: %s", sql, r.text)
		}
	}
}

// expectNothing checks that the client has neither a response nor lost its connection.
func (c *client) expectNothing() {
	c.t.Helper()
	if len(c.responses) > 0 {
		r := c.await()
		c.t.Fatalf("got %q after %v, want nothing yet", r.text, r.took)
	}
}

// cancel sends a cancel request for the client on a new connection.
func (c *client) cancel(conn net.Conn) {
	c.t.Helper()
	defer conn.Close()
	request, _ := (&pgproto3.CancelRequest{ProcessID: c.key.ProcessID, SecretKey: c.key.SecretKey}).Encode(nil)
	_, err := conn.Write(request)
	pgtest.Must(c.t, err)
	_, _ = conn.Read(make([]byte, 1)) // until the server has handled it
}

// node returns the node that served the last statement.
func (c *client) node() *scripted.Node {
	c.t.Helper()
	text := c.query("show lsnproxy.node").text
	i := slices.IndexFunc(c.cluster.Nodes, func(n *scripted.Node) bool { return strings.Contains(text, n.Addr()) })
	if i < 0 {
		c.t.Fatalf("no node in %q", text)
	}
	return c.cluster.Nodes[i]
}

func (r response) succeeded() bool {
	return strings.Contains(r.text, "CommandComplete") && !strings.Contains(r.text, "ERROR") && !strings.Contains(r.text, "EOF")
}

// expect checks that the response has the parts, and no error that they do not name.
func (r response) expect(parts ...string) response {
	r.t.Helper()
	all := strings.Join(parts, " ... ")
	lacks := func(part string) bool { return !strings.Contains(r.text, part) }
	surprises := func(word string) bool { return strings.Contains(r.text, word) && !strings.Contains(all, word) }
	if slices.ContainsFunc(parts, lacks) || slices.ContainsFunc([]string{"ERROR", "FATAL", "EOF"}, surprises) {
		r.t.Errorf("got %q, want %q", r.text, all)
	}
	return r
}

// after checks the time from the request to the response, as expectDuration does.
func (r response) after(least, late time.Duration) {
	r.t.Helper()
	expectDuration(r.t, r.text, r.took, least, late)
}

// atOnce checks that no timer has delayed the response.
func (r response) atOnce() {
	r.t.Helper()
	r.after(0, 0)
}

// since counts the response's time from another event than the request.
func (r response) since(event time.Time) response {
	r.took = r.at.Sub(event)
	return r
}
