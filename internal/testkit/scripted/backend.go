package scripted

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

var (
	errCancelled  = &pgconn.PgError{Code: sqlstate.QueryCanceled, Message: "canceling statement due to user request"}
	errAborted    = &pgconn.PgError{Code: "25P02", Message: "current transaction is aborted, commands ignored until end of transaction block"}
	errUnscripted = &pgconn.PgError{Code: "XX000", Message: "not in the script"}
	errExit       = errors.New("the backend exits")
)

// backend is the server's side of one connection. Its methods run with Cluster.mu held.
type backend struct {
	node       *Node
	conn       *conn
	pid        uint32
	protocol   *pgproto3.Backend
	transcript *Transcript

	executing, cancelled, terminated bool

	defaults   map[string]string // the settings at login
	statements map[string]command
	portals    map[string]command
	skipping   bool // after an error, until Sync

	inBlock, failed bool
	committed, txn  sessionState
	inserted        []string // by the open transaction
	hasXID          bool
	isolation       string // "" for READ COMMITTED
}

// sessionState is what a rollback restores.
type sessionState struct {
	settings  map[string]string // replaced, never modified
	listening bool
}

func (b *backend) run() {
	c := b.node.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	b.protocol, b.statements, b.portals = pgproto3.NewBackend(b, b), map[string]command{}, map[string]command{}
	for err := b.logIn(); err == nil; {
		var msg pgproto3.FrontendMessage
		if msg, err = b.protocol.Receive(); err == nil {
			err = b.handle(msg)
		}
	}
	delete(b.node.backends, b.pid)
	if b.terminated {
		_ = b.conn.SetDeadline(time.Time{})
		b.send(&pgproto3.ErrorResponse{
			Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: sqlstate.AdminShutdown, Message: "terminating connection due to administrator command",
		})
		_ = b.protocol.Flush()
	}
	b.crossNetwork()
	_ = b.conn.Close()
}

// wait waits until d has passed and the condition blocked is false, or until interrupted is true.
func (b *backend) wait(d time.Duration, blocked func() bool, interrupted func() bool) {
	c, end := b.node.cluster, time.Now().Add(d)
	defer time.AfterFunc(d, func() { c.update(func() {}) }).Stop()
	for (time.Now().Before(end) || blocked()) && !interrupted() {
		c.changed.Wait()
	}
}

func (b *backend) crossNetwork() {
	b.wait(b.node.delay, func() bool { return b.node.silent }, func() bool { return b.terminated })
}

// sleep is wait for a statement, which a cancel request ends.
func (b *backend) sleep(d time.Duration, blocked func() bool) error {
	switch b.wait(d, blocked, func() bool { return b.terminated || b.cancelled }); {
	case b.terminated:
		return errExit
	case b.cancelled:
		return errCancelled
	}
	return nil
}

func (b *backend) Read(p []byte) (int, error) {
	b.node.cluster.mu.Unlock()
	n, err := b.conn.Read(p)
	b.node.cluster.mu.Lock()
	b.crossNetwork()
	return n, err
}

func (b *backend) Write(p []byte) (int, error) {
	b.crossNetwork()
	b.node.cluster.mu.Unlock()
	defer b.node.cluster.mu.Lock()
	return b.conn.Write(p)
}

func (b *backend) send(msg pgproto3.BackendMessage) { b.sendFor(nil, msg) }

// sendFor sends the message that ends a statement's rows.
func (b *backend) sendFor(s *statement, msg pgproto3.BackendMessage) {
	b.transcript.addResponse(s, msg)
	b.protocol.Send(msg)
}

func (b *backend) logIn() error {
	msg, err := b.protocol.ReceiveStartupMessage()
	switch m := msg.(type) {
	case *pgproto3.GSSEncRequest: // the proxy's ping
		_, _ = b.Write([]byte("N"))
	case *pgproto3.CancelRequest:
		if target := b.node.backends[m.ProcessID]; target != nil && bytes.Equal(m.SecretKey, target.key()) {
			target.cancelled = target.executing
			b.node.cluster.changed.Broadcast()
		}
	case *pgproto3.StartupMessage:
		b.transcript = b.node.newTranscript()
		b.transcript.addRequest(m)
		b.defaults = b.node.defaultSettings()
		maps.Copy(b.defaults, m.Parameters)
		b.txn.settings = b.defaults
		b.send(&pgproto3.AuthenticationOk{})
		for _, name := range reportedSettings {
			b.send(&pgproto3.ParameterStatus{Name: name, Value: b.defaults[name]})
		}
		b.sendFor(login, &pgproto3.BackendKeyData{ProcessID: b.pid, SecretKey: b.key()})
		return b.ready()
	case nil:
		return err
	default:
		_ = b.unscripted(m)
	}
	return errExit
}

func (b *backend) key() []byte { return []byte{'k', 'e', 'y', byte(b.pid)} }

func (b *backend) unscripted(what any) error {
	b.node.cluster.t.Errorf("not in the script of %s: %#v", b.node.Addr(), what)
	return errUnscripted
}

// handle responds to one message. An error ends the connection.
func (b *backend) handle(msg pgproto3.FrontendMessage) error {
	b.transcript.addRequest(msg)
	switch m := msg.(type) {
	case *pgproto3.Terminate:
		return errExit
	case *pgproto3.Sync:
		return b.ready()
	case *pgproto3.Flush:
		return b.protocol.Flush()
	default:
		if b.skipping {
			return nil
		}
		err := b.respond(m)
		if e, ok := errors.AsType[*pgconn.PgError](err); ok {
			b.send(&pgproto3.ErrorResponse{Severity: "ERROR", SeverityUnlocalized: "ERROR", Code: e.Code, Message: e.Message})
			b.endTxn(false)
			b.failed, b.skipping = b.inBlock, true
		} else if err != nil {
			return err
		}
	}
	switch msg.(type) {
	case *pgproto3.Query, *pgproto3.FunctionCall:
		return b.ready()
	}
	return nil
}

func (b *backend) respond(msg pgproto3.FrontendMessage) error {
	switch m := msg.(type) {
	case *pgproto3.Query:
		return b.query(m.String)
	case *pgproto3.FunctionCall:
		return b.call(m)
	case *pgproto3.Parse:
		if _, exists := b.statements[m.Name]; exists && m.Name != "" {
			return &pgconn.PgError{Code: "42P05", Message: fmt.Sprintf("prepared statement %q already exists", m.Name)}
		}
		c, err := b.parse(m.Query)
		if err != nil {
			return err
		}
		b.statements[m.Name] = c
		b.send(&pgproto3.ParseComplete{})
	case *pgproto3.Bind:
		c, ok := b.statements[m.PreparedStatement]
		if !ok || len(m.Parameters) > 0 || len(m.ResultFormatCodes) > 1 {
			return b.unscripted(m)
		} else if c.planError != nil {
			return b.execute(c)
		}
		c.binary = slices.Contains(m.ResultFormatCodes, pgproto3.BinaryFormat)
		b.portals[m.DestinationPortal] = c
		b.send(&pgproto3.BindComplete{})
	case *pgproto3.Describe:
		c, ok := b.statements[m.Name]
		if m.ObjectType != 'S' {
			return b.unscripted(m)
		} else if !ok {
			return &pgconn.PgError{Code: "26000", Message: fmt.Sprintf("prepared statement %q does not exist", m.Name)}
		}
		b.send(&pgproto3.ParameterDescription{})
		if c.columns == nil {
			b.send(&pgproto3.NoData{})
		} else {
			b.send(c.rowDescription())
		}
	case *pgproto3.Execute:
		c, ok := b.portals[m.Portal]
		if !ok || m.MaxRows > 0 {
			return b.unscripted(m)
		}
		return b.execute(c)
	case *pgproto3.Close:
		if m.ObjectType == 'S' {
			delete(b.statements, m.Name)
		}
		b.send(&pgproto3.CloseComplete{})
	default:
		return b.unscripted(m)
	}
	return nil
}

func (b *backend) query(text string) error {
	for _, sql := range splitStatements(text) {
		c, err := b.parse(sql)
		if err != nil {
			return err
		}
		if c.columns != nil {
			b.send(c.rowDescription())
		}
		if err := b.execute(c); err != nil {
			return err
		}
	}
	return nil
}

func (b *backend) call(m *pgproto3.FunctionCall) error {
	s := functions[m.Function]
	if s == nil || m.ResultFormatCode != pgproto3.BinaryFormat {
		return b.unscripted(m)
	} else if b.failed {
		return errAborted
	}
	b.transcript.addStatement(s)
	rows, _ := s.run(b, nil)
	b.send(&pgproto3.FunctionCallResponse{Result: encode(rows[0][0], true)})
	return nil
}

func (b *backend) parse(sql string) (command, error) {
	c := match(sql)
	if c.statement == nil {
		return c, b.unscripted(sql)
	} else if b.failed && !c.endsTxn {
		return c, errAborted
	}
	return c, nil
}

func (b *backend) execute(c command) error {
	cluster, sql := b.node.cluster, strings.ToLower(c.sql)
	b.executing = true
	defer func() { b.executing, b.cancelled = false, false }()
	b.node.executed[sql]++
	if cluster.drops[sql] > 0 {
		cluster.drops[sql]--
		return errExit
	}
	if cluster.held[sql] {
		if err := b.sleep(0, func() bool { return cluster.held[sql] }); err != nil {
			b.inBlock = b.inBlock && !c.endsTxn
			return err
		}
	}
	if c.writes && b.node.isFollower() {
		return b.unscripted(c.sql + " on a follower")
	}
	if b.hasXID = b.hasXID || c.writes; b.failed && c.endsTxn {
		c = match("ROLLBACK")
	} else if b.failed {
		return errAborted
	}
	if b.transcript.addStatement(c.statement); c.planError != nil {
		return c.planError
	}
	rows, err := c.run(b, c.args)
	if err != nil {
		return err
	}
	for _, r := range rows {
		b.send(r.encode(c.binary))
	}
	b.sendFor(c.statement, c.commandComplete(len(rows)))
	return nil
}

// ready ends an implicit transaction, and sends the responses with ReadyForQuery.
func (b *backend) ready() error {
	status := byte('I')
	if b.skipping = false; b.failed {
		status = 'E'
	} else if b.inBlock {
		status = 'T'
	} else {
		b.endTxn(true)
	}
	b.send(&pgproto3.ReadyForQuery{TxStatus: status})
	return b.protocol.Flush()
}

func (b *backend) endTxn(commits bool) {
	if c := b.node.cluster; commits && b.hasXID {
		c.wal = append(c.wal, commit{time.Now(), b.inserted})
	}
	if commits {
		b.committed = b.txn
	}
	b.txn, b.inserted, b.hasXID, b.isolation = b.committed, nil, false, ""
}

// endBlock is COMMIT or ROLLBACK.
func (b *backend) endBlock(commits bool) {
	if !b.inBlock {
		b.send(&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: "25P01", Message: "there is no transaction in progress"})
	}
	b.endTxn(commits)
	b.inBlock, b.failed = false, false
}

func (b *backend) set(name, value string) {
	b.txn.settings = maps.Clone(b.txn.settings)
	b.txn.settings[unquote(name)] = value
}

func unquote(name string) string { return strings.ReplaceAll(name, `"`, "") }
