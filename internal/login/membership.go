package login

import (
	"context"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Entries of the hba and ident files can depend on role memberships. These are never cached: the
// leader is asked at each login, by a query that starts after the client has arrived. Concurrent
// logins share one query.

// membershipQuery lists the role $2 and every role that it is a direct or indirect member of. Each
// row also repeats the number $1. Unlike pg_has_role, it does not count a superuser as a member of
// every role. Names are compared as bytes, as PostgreSQL does at login, so no name can make the
// query fail.
const membershipQuery = "PREPARE memberships(int, text) AS WITH RECURSIVE granted(oid) AS (" +
	"SELECT oid FROM pg_roles WHERE namesend(rolname) = decode($2, 'hex')" +
	" UNION SELECT m.roleid FROM pg_auth_members m JOIN granted ON m.member = granted.oid)" +
	" SELECT $1, encode(namesend(rolname), 'hex') FROM granted JOIN pg_roles USING (oid)"

var membershipParams = []wire.Param{{Name: "application_name", Value: "lsnproxy-membership"}}

const (
	membershipTimeout     = 5 * time.Second // for connecting and one query
	membershipIdleTimeout = time.Second     // an idle connection is closed after this, so that it delays no server's shutdown
)

// membershipLookup queues the requests for role memberships. A goroutine serves them; it starts on
// demand and exits when it has been idle for a while.
type membershipLookup struct {
	mu      sync.Mutex
	pending []*membershipRequest // at most one per client that is logging in
	wake    chan struct{}        // wakes the goroutine that serves the requests; nil while it is not running
}

type membershipRequest struct {
	user  string
	waker reactor.Waker

	done  atomic.Bool // true once roles and err are set
	roles []string
	err   error
}

// queryMemberships returns the user's role and all roles that it is a member of. A follower may not
// have replayed the latest GRANT or REVOKE, so without a leader the login fails.
func (at *Attempt) queryMemberships(user string) (roles []string, err error) {
	err = at.client.Host.OnLeader(func(int) error {
		r := &membershipRequest{user: user, waker: at.client.Task.Waker()}
		at.auth.queueMembershipRequest(r)
		for !r.done.Load() {
			if at.client.Task.Wait(time.Time{})&reactor.Closed != 0 {
				return clienterr.ErrShutdown
			}
		}
		roles = r.roles
		return r.err
	})
	// The error concerns the monitoring role's connection, so it is logged and not shown to the
	// client.
	if err != nil && !errors.Is(err, clienterr.ErrShutdown) {
		err = newLoginRefusedError(sqlstate.CannotConnectNow, `the proxy could not check the role memberships of user "`+user+`"`, "could not query the leader for role memberships: "+err.Error())
	}
	return roles, err
}

func (a *Authenticator) queueMembershipRequest(r *membershipRequest) {
	l := &a.memberships
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pending = append(l.pending, r)
	if l.wake == nil {
		wake := make(chan struct{}, 1)
		l.wake = wake
		a.env.Background.Go(func() { a.serveMembershipRequests(wake) })
	}
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// serveMembershipRequests serves requests until none has arrived for membershipIdleTimeout, or the
// proxy shuts down.
func (a *Authenticator) serveMembershipRequests(wake <-chan struct{}) {
	l := &a.memberships
	conn := membershipConn{auth: a}
	defer conn.close()
	for {
		idle := false
		select {
		case <-wake:
		case <-time.After(membershipIdleTimeout):
			idle = true
		case <-a.ctx.Done():
			idle = true
		}
		l.mu.Lock()
		batch := l.pending
		l.pending = nil
		if idle && len(batch) == 0 {
			l.wake = nil
			l.mu.Unlock()
			return
		}
		l.mu.Unlock()
		if len(batch) == 0 {
			continue
		}
		err := conn.queryMembershipBatch(batch)
		for _, r := range batch {
			r.err = err
			r.done.Store(true)
			r.waker.Wake()
		}
	}
}

// membershipConn is the monitoring role's connection to the leader for queries about role
// memberships.
type membershipConn struct {
	auth   *Authenticator
	line   *backend.Line
	server *topology.Node // the node's state when the connection was opened; its address may lead to another server by now
}

// queryMembershipBatch queries the leader and sets the roles of every request in batch.
func (m *membershipConn) queryMembershipBatch(batch []*membershipRequest) error {
	sql, reused := buildMembershipsSQL(batch), m.line != nil
	rows, err := m.query(sql)
	if err != nil && reused { // the server may have closed the idle connection
		rows, err = m.query(sql)
	}
	if err != nil {
		return err
	}
	return parseMembershipRows(rows, batch)
}

// LookUpMemberships asks the server at address for the user's role and all roles that it is a member of.
func LookUpMemberships(ctx context.Context, address string, login backend.Login, user string) ([]string, error) {
	batch := []*membershipRequest{{user: user}}
	login.Params = membershipParams
	rows, err := backend.AskInternal(ctx, address, login, membershipQuery+";"+buildMembershipsSQL(batch))
	if err == nil {
		err = parseMembershipRows(rows, batch)
	}
	return batch[0].roles, err
}

func buildMembershipsSQL(batch []*membershipRequest) string {
	var sql strings.Builder
	for i, r := range batch {
		sql.WriteString("EXECUTE memberships(" + strconv.Itoa(i) + ", '" + hex.EncodeToString([]byte(r.user)) + "');")
	}
	return sql.String()
}

func parseMembershipRows(rows [][]string, batch []*membershipRequest) error {
	for _, row := range rows {
		if len(row) != 2 {
			return clienterr.ErrUnexpectedResponse
		}
		i, badNumber := strconv.Atoi(row[0])
		role, badName := hex.DecodeString(row[1])
		if badNumber != nil || badName != nil || i < 0 || i >= len(batch) {
			return clienterr.ErrUnexpectedResponse
		}
		batch[i].roles = append(batch[i].roles, string(role))
	}
	return nil
}

// query runs sql on the current leader. It closes the connection after an error.
func (m *membershipConn) query(sql string) (rows [][]string, err error) {
	v := m.auth.env.Board.View()
	if v.Leader == topology.NoLeader {
		return nil, clienterr.ErrLeaderChanged
	}
	ctx, cancel := context.WithTimeout(m.auth.ctx, membershipTimeout)
	defer cancel()
	ctx, stop := m.auth.env.Watcher.WhileReachable(ctx, v.Leader)
	defer stop()
	if leader := &v.Nodes[v.Leader]; m.line == nil || m.server.Address != leader.Address || m.server.Run != leader.Run {
		m.close()
		user, password, database := m.auth.env.Watcher.Login()
		login := backend.Login{User: user, Password: password, Database: database, Params: membershipParams, TLS: m.auth.config.Load().ServerTLS}
		login.Verify = m.auth.env.Watcher.Verifier(v.Leader)
		if m.line, err = backend.OpenInternal(ctx, leader.Address, login); err != nil {
			return nil, err
		}
		m.server, sql = leader, membershipQuery+";"+sql
	}
	if rows, err = m.line.Ask(ctx, sql); err != nil {
		m.close()
	}
	return rows, err
}

func (m *membershipConn) close() {
	if m.line != nil {
		m.line.Close()
		m.line = nil
	}
}
