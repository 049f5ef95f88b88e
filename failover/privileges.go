package failover

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// privilegeAudit records which of the privileges needed for a failover the proxy's role lacks, by
// node address and action. The result affects only the predicted outcome of a failover and the
// warnings; a real failover attempts every action anyway. It is safe for concurrent use.
type privilegeAudit struct {
	missing       atomic.Pointer[map[string]map[Do]string]
	refusedLogins atomic.Pointer[[]Concern]
}

// alterSystemRefusal is how PostgreSQL's error for allow_alter_system = off begins.
const alterSystemRefusal = "ALTER SYSTEM is not allowed"

// auditInterval is the interval between two privilege checks.
const auditInterval = 30 * time.Second

// checkPrivilegesLoop checks the role's privileges on every node periodically, until ctx ends.
func (r *Runner) checkPrivilegesLoop(ctx context.Context) {
	for {
		pause := auditInterval
		if r.checkPrivileges(ctx); len(r.privileges.warnOfRefusedLogins()) > 0 {
			pause /= 6 // so that the warning ends soon after a correction
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// checkPrivileges logs in on every node. The health checks keep their connections, so they do not notice a changed password.
func (r *Runner) checkPrivileges(ctx context.Context) {
	missing := make(map[string]map[Do]string)
	var refused []Concern
	for _, p := range r.allProbes() {
		limited, cancel := context.WithTimeout(ctx, r.o.Timeout)
		l, err := r.missingPrivileges(limited, p.address)
		cancel()
		if err == nil {
			missing[p.address] = l
		} else if why := explainRefusedLogin(err); why != "" {
			refused = append(refused, Concern{
				p.address, "refuses the login that a failover or a fence needs: " + why,
				"check failover.user and failover.password, which default to those of monitor, CONNECT on failover.database, and pg_hba.conf there",
			})
		}
	}
	r.privileges.missing.Store(&missing)
	r.privileges.refusedLogins.Store(&refused)
}

// explainRefusedLogin returns the server's message if it has refused a login for a reason that lasts, or "".
func explainRefusedLogin(err error) string {
	lasting := []string{sqlstate.InvalidPassword, sqlstate.InvalidAuthorization, sqlstate.InsufficientPrivilege, sqlstate.InvalidCatalogName}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && errors.As(err, new(*pgconn.ConnectError)) && slices.Contains(lasting, e.Code) {
		return e.Message
	}
	return ""
}

// warnOfRefusedLogins returns a warning for each node that refused the role's login at the latest check.
func (r *privilegeAudit) warnOfRefusedLogins() []Concern {
	if refused := r.refusedLogins.Load(); refused != nil {
		return *refused
	}
	return nil
}

// missingPrivileges returns the actions that the role may not perform on one node, each with the
// expected error message.
func (r *Runner) missingPrivileges(ctx context.Context, address string) (map[Do]string, error) {
	missing := make(map[Do]string)
	err := r.withConn(ctx, address, func(conn *pgx.Conn) error {
		var canPromote, canAlterSystem bool // before PostgreSQL 15, only a superuser may run ALTER SYSTEM
		var version int
		var alterSystemIsOff bool
		err := conn.QueryRow(ctx, `SELECT has_function_privilege('pg_promote(boolean, integer)', 'EXECUTE'),
 current_setting('is_superuser') = 'on', current_setting('server_version_num')::int, `+servers.AlterSystemIsOff).
			Scan(&canPromote, &canAlterSystem, &version, &alterSystemIsOff)
		if err == nil && version >= 150000 {
			err = conn.QueryRow(ctx, "SELECT has_parameter_privilege('synchronous_standby_names', 'ALTER SYSTEM')").Scan(&canAlterSystem)
		}
		if err != nil {
			return err
		}
		if !canPromote && !r.hooks.hasFallbackHook(PromoteNode) {
			missing[PromoteNode] = "permission denied for function pg_promote"
		}
		if !canAlterSystem && r.o.Sync {
			missing[PrepareLeader] = `permission denied to set parameter "synchronous_standby_names"`
		}
		if alterSystemIsOff && r.o.Sync {
			missing[PrepareLeader] = alterSystemRefusal
		}
		return nil
	})
	return missing, err
}

// markUnauthorizedActions returns a copy of the failover planner's input in which each node is marked as refusing
// the actions that the role lacks the privileges for.
func (r *privilegeAudit) markUnauthorizedActions(in Input) *Input {
	missing := r.missing.Load()
	if missing == nil {
		return &in
	}
	in.Nodes = slices.Clone(in.Nodes)
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if l := (*missing)[n.Address]; len(l) > 0 {
			n.Refused = maps.Clone(n.Refused)
			maps.Copy(n.Refused, l)
		}
	}
	return &in
}
