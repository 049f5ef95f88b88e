package agent

import (
	"context"
	"errors"
	"fmt"
	"os/exec"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// checkRestart fails if the agent is known to be unable to start its server again. No check short of a start proves the opposite.
func (a *agent) checkRestart(ctx context.Context, s *state) error {
	if pgproc.EndsContainer(s.server.pid) {
		return errors.New("the container and its agent would end when the server stops" + containerAdvice)
	}
	if len(a.StartCommand) > 0 {
		if _, err := exec.LookPath(a.StartCommand[0]); err != nil {
			return fmt.Errorf("agent.start_command: %w", err)
		}
	}
	if err := a.newRejoin("").CheckRestart(ctx); err != nil || !s.server.ready {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout/3)
	defer cancel()
	if problem, _ := a.findHBAProblem(ctx); problem != "" { // a server that refuses the login may still need its repair
		return fmt.Errorf("the server would not start again, because pg_hba.conf has %s", problem)
	}
	return nil
}

const containerAdvice = `: see "Containers" in docs/agent.md`

// hbaProblemQuery skips a rule that has both a type and an error, such as hostssl without ssl, which PostgreSQL accepts.
// The column file_name exists from PostgreSQL 16 on.
const hbaProblemQuery = `SELECT CASE WHEN count(*) = 0 THEN 'no entries'
 ELSE COALESCE(min(concat('an error in line ', line_number, ' of ' || (to_json(r) ->> 'file_name'), ': ' || error)) FILTER (WHERE type IS NULL), '') END
 FROM pg_catalog.pg_hba_file_rules() AS r`

// findHBAProblem returns why PostgreSQL would refuse its pg_hba.conf, which a reload only logs. It finds nothing without the privilege.
func (a *agent) findHBAProblem(ctx context.Context) (problem string, err error) {
	conn, err := a.connect(ctx, a.Node, "")
	if err != nil {
		return "", err
	}
	defer pgops.CloseConn(conn)
	var allowed bool // a refused query would be in the server's log after each self-test
	if err = conn.QueryRow(ctx, "SELECT has_function_privilege('pg_catalog.pg_hba_file_rules()', 'EXECUTE')").Scan(&allowed); allowed {
		err = conn.QueryRow(ctx, hbaProblemQuery).Scan(&problem)
	}
	return problem, err
}
