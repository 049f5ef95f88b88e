package login

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/placement"
)

// A client on the proxy's own host could connect to the servers directly. So if the servers use
// trust authentication for that host, the authentication method "auto" asks such a client for no
// password. A server may also skip the password because it has identified the proxy by peer, ident
// or certificate authentication. That must not count as trust, because the client would gain the
// proxy's identity.

// consoleGrace is how long the console relies on the last lookup result for a user while no server
// is reachable. Operators need the console most during an outage.
const consoleGrace = time.Hour

// isTrustedWithoutPassword reports whether the servers trust the proxy's host for the client's role, so that they
// require no password.
func (at *Attempt) isTrustedWithoutPassword() (trusted bool, err error) {
	at.lookedUpAt = time.Now()
	wantCredential := at.auth.cache.hasCredential(at.key.user) // the role has needed a password before, so it probably will again
	account, credential, err := at.auth.cache.lookUpAccountAndCredential(&at.client, at.key, wantCredential)
	if err != nil {
		return false, err
	}
	at.account = account
	if wantCredential {
		at.credential = credential
	}
	if at.Console {
		return at.isConsoleUserTrustedWithoutPassword(), nil
	}
	err = at.client.Host.OnAnyNode(func(node int) (err error) {
		trusted, err = at.getOrStartPasswordlessTrialLogin(node).Wait(at.client.Task)
		return err
	})
	return trusted, err
}

// isConsoleUserTrustedWithoutPassword reports whether the servers accept a console client's role from this host
// without a password. If no server is reachable, it uses the last known result. It returns no
// error, because a user that the server refuses may still have a configured password.
func (at *Attempt) isConsoleUserTrustedWithoutPassword() bool {
	if node := PickLeaderOrFollower(at.auth.env.Board.View()); node != placement.NoNode {
		trusted, err := at.getOrStartPasswordlessTrialLogin(node).Wait(at.client.Task)
		if err == nil || !clienterr.IsUnreachable(err) {
			at.auth.cache.recordPasswordlessLoginResult(at.key.user, trusted)
			return trusted
		}
	}
	return at.auth.cache.wasRecentlyTrustedWithoutPassword(at.key.user)
}

// recordPasswordlessLoginResult records whether a server accepts the user from this host without a password. Console
// logins use the record while no server is reachable.
func (r *roleCache) recordPasswordlessLoginResult(user string, trusted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.trusted.delete(user)
	if trusted {
		r.mu.trusted.set(user, time.Now())
	}
}

// wasRecentlyTrustedWithoutPassword reports whether a server recently (within consoleGrace) accepted the user from this
// host without a password.
func (r *roleCache) wasRecentlyTrustedWithoutPassword(user string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.mu.trusted.get(user)) < consoleGrace
}

// getOrStartPasswordlessTrialLogin starts or reuses a test login to the node without a password. Its result
// shows whether the node uses trust authentication for the proxy's host.
func (at *Attempt) getOrStartPasswordlessTrialLogin(node int) *TrialLogin {
	address, login := at.auth.env.Board.View().Nodes[node].Address, at.newServerLogin(auth.NewSecret(at.key.user))
	return at.auth.getOrStartTrialLogin(at.account, trialKey{replication: at.Replication}, func(ctx context.Context) (bool, error) {
		return at.auth.serverTrustsProxyHost(ctx, node, address, login)
	})
}

// serverTrustsProxyHost reports whether the server would accept the given login from any process on this host.
func (a *Authenticator) serverTrustsProxyHost(ctx context.Context, node int, address string, login backend.Login) (bool, error) {
	ctx, cancel := a.env.Watcher.WhileReachable(ctx, node)
	defer cancel()
	login.Verify = a.env.Watcher.Verifier(node)
	line, err := backend.OpenInternal(ctx, address, login)
	_, authenticated := backend.Verdict(err)
	switch {
	case backend.Keyless(err):
		return false, nil
	case err == nil:
		defer line.Close()
		if anonymous, known, err := hasNoAuthenticatedIdentity(ctx, line); known || err != nil {
			return anonymous, err
		}
	case !authenticated:
		return false, err
	}
	// If the server refused the login after authentication, the client gets that error at a later
	// step of its login. A console client does not get it, because a console user need not exist as
	// a role.
	if strings.HasPrefix(address, "/") || login.TLS != nil && login.TLS.Certificate != nil {
		return false, err
	}
	return !a.cache.identServerRuns() || a.serverHasNoIdentRules(ctx, node, address), nil
}

// hasNoAuthenticatedIdentity reports whether the server has no authenticated identity for the connection. That
// is not known before PostgreSQL 16, nor on a physical replication connection.
func hasNoAuthenticatedIdentity(ctx context.Context, line *backend.Line) (anonymous, known bool, err error) {
	rows, err := line.Ask(ctx, "SHOW server_version_num")
	if version, _ := strconv.Atoi(singleCellValue(rows)); err != nil || version < 160000 {
		return false, false, err
	}
	rows, err = line.Ask(ctx, "SELECT system_user IS NULL")
	if backend.Refused(err) && !backend.Unavailable(err) {
		return false, false, nil
	}
	return singleCellValue(rows) == "t", err == nil, err
}

// serverHasNoIdentRules reports whether the server's pg_hba.conf is known to have no line with the ident
// method. It returns false if the monitoring role cannot read the rules.
func (a *Authenticator) serverHasNoIdentRules(ctx context.Context, node int, address string) bool {
	rows, err := backend.AskInternal(ctx, address, a.monitorLogin(node),
		setCatalogPath+"SELECT NOT EXISTS (SELECT FROM pg_hba_file_rules WHERE auth_method = 'ident' OR error IS NOT NULL)")
	return err == nil && singleCellValue(rows) == "t"
}

func singleCellValue(rows [][]string) string {
	if len(rows) != 1 || len(rows[0]) != 1 {
		return ""
	}
	return rows[0][0]
}

// mayHaveIdentServer reports whether an ident server may be running on this host. Without one, a
// database server cannot tell the proxy's TCP connections from those of other local processes.
func mayHaveIdentServer() bool {
	for _, name := range [...]string{"tcp", "tcp6"} {
		table, err := os.Open("/proc/self/net/" + name)
		if name == "tcp6" && errors.Is(err, fs.ErrNotExist) { // a kernel without IPv6
			continue
		}
		if err != nil {
			return true
		}
		listens := hasIdentPortListener(table)
		_ = table.Close()
		if listens {
			return true
		}
	}
	return false
}

// hasIdentPortListener reports whether a table of TCP sockets (proc_net(5)) has a listener on port 113,
// the ident port. It also returns true if the table cannot be read.
func hasIdentPortListener(table io.Reader) bool {
	const identPort, listening = ":0071", "0A"
	lines := bufio.NewScanner(table)
	for lines.Scan() {
		if f := strings.Fields(lines.Text()); len(f) > 3 && f[3] == listening && strings.HasSuffix(f[1], identPort) {
			return true
		}
	}
	return lines.Err() != nil
}
