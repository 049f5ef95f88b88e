package session_test

import (
	"crypto/md5"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/session"
)

// forcedUserPolicy returns a PolicyOf function that makes the database shop an alias of postgres with a
// forced user.
func forcedUserPolicy(user, password string) func(database, user string) session.Policy {
	return func(database, _ string) session.Policy {
		if database != "shop" {
			return session.Policy{}
		}
		return session.Policy{DBName: "postgres", ServerUser: user, ServerPassword: password}
	}
}

// TestForcedUser: a client authenticates as itself and then runs as the forced role.
func TestForcedUser(t *testing.T) {
	t.Parallel()
	// The server trusts the clients' own role names. That must not let them in without a password.
	c := startSCRAMCluster(t, 0, "host all plain,hashed,role,unknown all trust")
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "ALTER ROLE app REPLICATION", "CREATE ROLE role LOGIN PASSWORD 'right'")
	p := startProxy(t, c, func(s *settings) {
		withMonitorPassword(s)
		s.session.PolicyOf = forcedUserPolicy("app", "first")
		s.session.Auth.Secrets = map[string]string{"plain": "right", "hashed": fmt.Sprintf("md5%x", md5.Sum([]byte("righthashed")))}
	})
	for _, method := range []auth.Method{auth.Auto, auth.MD5} {
		o := p.options
		o.Auth.Method = method
		p.server.Configure(o)
		for _, user := range []string{"plain", "hashed", "role"} {
			wantLogin(t, p, loginAttempt{user: user, database: "shop"}, "in as app")
			wantLogin(t, p, loginAttempt{user: user, database: "shop", wrongPassword: true}, "28P01")
		}
		wantLogin(t, p, loginAttempt{user: "unknown", database: "shop"}, "28P01")
		wantLogin(t, p, loginAttempt{user: "app", database: "shop"}, "28P01")
	}
	wantLogin(t, p, loginAttempt{user: "plain", database: "shop", replication: "database"}, "in as app")
	wantLogin(t, p, loginAttempt{user: "plain", database: "shop", replication: "true"}, "28000 physical")

	o := p.options
	o.Auth.Method = auth.Trust
	p.server.Configure(o)
	wantLogin(t, p, loginAttempt{user: "unknown", database: "shop"}, "in as app")
	wantLogin(t, p, loginAttempt{user: "app", database: "postgres"}, "28") // the forced user's password applies only to the database shop

	mustExec(t, owner, "ALTER ROLE app NOLOGIN")
	wantLogin(t, p, loginAttempt{user: "plain", database: "shop"}, "28000")
}

// TestForcedUserChanges checks that an open session uses the forced user's new password after a
// reload, and never changes its role.
func TestForcedUserChanges(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	owner := connectDirect(t, c.Leader())
	mustExec(t, owner, "CREATE ROLE other LOGIN PASSWORD 'other'")
	p := startProxy(t, c, func(s *settings) {
		withMonitorPassword(s)
		useLinks(s)
		s.session.PolicyOf, s.session.Auth.Method = forcedUserPolicy("app", "first"), auth.Trust
	})
	conn, err := pgx.Connect(t.Context(), strings.Replace(p.url(""), "/postgres?", "/shop?", 1))
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	mustExec(t, owner, "ALTER ROLE app PASSWORD 'second'")
	for _, now := range []struct{ role, password string }{{"app", "second"}, {"other", "other"}} {
		o := p.options
		o.PolicyOf = forcedUserPolicy(now.role, now.password)
		p.server.Configure(o)
		// The session needs a new server connection. One that is still in use would return to the pool broken.
		eventually(t, "an empty pool", func() bool {
			p.resetLink(0)
			return !slices.ContainsFunc(p.pool.Stat(), func(g pool.Stat) bool { return g.Open > 0 })
		})
		if got := queryString(t, conn, "SELECT current_user"); got != "app" {
			t.Errorf("the open session is %s", got)
		}
		wantLogin(t, p, loginAttempt{user: "anybody", database: "shop"}, "in as "+now.role)
	}
}

// TestForcedUserTakeOver: the session keeps its role in a process that does not force it, and the
// database's password does not become that of the role.
func TestForcedUserTakeOver(t *testing.T) {
	t.Parallel()
	c := startSCRAMCluster(t, 0)
	trusting := func(s *settings) {
		withMonitorPassword(s)
		s.session.Auth.Method = auth.Trust
	}
	next, p := startProxy(t, c, trusting), startProxy(t, c, func(s *settings) {
		trusting(s)
		s.session.PolicyOf = forcedUserPolicy("app", "first")
	})
	next.awaitFollowers(t, 0)
	conn, err := pgx.Connect(t.Context(), strings.Replace(p.url(""), "/postgres?", "/shop?", 1))
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	p.handOver(t, next, nil)
	awaitClients(t, p, next, 0, 1)
	if got := queryString(t, conn, "SELECT current_user"); got != "app" {
		t.Errorf("the session is %s", got)
	}
	wantLogin(t, next, loginAttempt{user: "app", database: "postgres"}, "28")
}
