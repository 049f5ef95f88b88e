package failover

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

// rights are what the login lacks on each server, by its address: what nobody is promoted
// without, or opened afterwards. They count for what is told by day; a failover tries all
// the same.
type rights struct {
	lacking atomic.Pointer[map[string]map[Do]string]
}

// rightsEvery is the pause between two looks.
const rightsEvery = 30 * time.Second

// audit looks at them until ctx ends.
func (r *Runner) audit(ctx context.Context) {
	every := time.NewTicker(rightsEvery)
	defer every.Stop()
	for {
		lacking := make(map[string]map[Do]string)
		for _, p := range r.nodes() {
			limited, cancel := context.WithTimeout(ctx, r.o.Timeout)
			if l, err := r.lacks(limited, p.address); err == nil {
				lacking[p.address] = l
			}
			cancel()
		}
		r.rights.lacking.Store(&lacking)
		select {
		case <-ctx.Done():
			return
		case <-every.C:
		}
	}
}

// lacks asks one server.
func (r *Runner) lacks(ctx context.Context, address string) (map[Do]string, error) {
	lacking := make(map[Do]string)
	err := r.with(ctx, address, func(conn *pgx.Conn) error {
		var promotes, sets bool // before 15 only a superuser may set a parameter
		var version int
		err := conn.QueryRow(ctx, `SELECT has_function_privilege('pg_promote(boolean, integer)', 'EXECUTE'),
 current_setting('is_superuser') = 'on', current_setting('server_version_num')::int`).Scan(&promotes, &sets, &version)
		if err == nil && version >= 150000 {
			err = conn.QueryRow(ctx, "SELECT has_parameter_privilege('synchronous_standby_names', 'ALTER SYSTEM')").Scan(&sets)
		}
		if err != nil {
			return err
		}
		if !promotes && !r.hooks.can(PromoteNode) {
			lacking[PromoteNode] = "permission denied for function pg_promote"
		}
		if !sets && r.o.Sync {
			lacking[PrepareLeader] = `permission denied to set parameter "synchronous_standby_names"`
		}
		return nil
	})
	return lacking, err
}

// known is the input with what is lacking among what the servers have refused.
func (r *rights) known(in Input) *Input {
	lacking := r.lacking.Load()
	if lacking == nil {
		return &in
	}
	in.Nodes = slices.Clone(in.Nodes)
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if l := (*lacking)[n.Address]; len(l) > 0 {
			n.Refused = maps.Clone(n.Refused)
			maps.Copy(n.Refused, l)
		}
	}
	return &in
}
