package equivalence

import (
	"context"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

// isDocumentedRefusal reports whether a difference is the error for a statement that needs the leader, in
// a transaction that cannot leave its follower ("Read-only transactions on a follower" in
// docs/routing.md). It accepts only an error, and only for the statements in txnLeaderReads.
func (c *Cluster) isDocumentedRefusal(ctx context.Context, scene Scene, d *Difference) (bool, error) {
	step, code := scene[d.Step], "0A000"
	if step.contains("pg_advisory") {
		code = "25006"
	}
	if errorCode(d.Got) != code || !step.contains(txnLeaderReads...) {
		return false, nil
	}
	return c.mayStayOnFollower(ctx, scene[:d.Step], step.Session)
}

// mayStayOnFollower reports whether, at the end of the scene, the session is in a READ ONLY transaction that
// has a cursor, a portal, or a snapshot at REPEATABLE READ. It asks the leader, so that the answer depends
// neither on the proxy nor on a model of PostgreSQL.
func (c *Cluster) mayStayOnFollower(ctx context.Context, scene Scene, session int) (bool, error) {
	ask := func(sql string) ([]string, error) {
		// The portal has a name, because it would replace the session's unnamed portal.
		bind := message{wire.Bind, "probe\x00probe\x00" + strings.Repeat(encodeInt16(0), 3)}
		probe := Step{session, []message{newParse("probe", sql), bind, newExecute("probe", 0), syncMessage}}
		_, responses, err := c.playDirectly(ctx, append(slices.Clip(scene), probe))
		if err != nil {
			return nil, err
		}
		return responses[len(responses)-1], nil
	}
	lines, err := ask(`select case
		when not current_setting('transaction_read_only')::bool or current_setting('transaction_isolation') = 'serializable' then 'leader'
		when exists (select from pg_cursors where name <> 'probe') then 'cursor'
		else current_setting('transaction_isolation') end`)
	if state := strings.Join(lines, "\n"); !strings.Contains(state, "repeatable read") {
		return strings.Contains(state, `cursor"`), err
	}
	lines, err = ask("set transaction not deferrable") // fails once there is a snapshot, and in a savepoint
	return slices.ContainsFunc(lines, func(line string) bool { return errorCode(line) == "25001" }), err
}

// isDocumentedWarning reports whether a difference is the warning that a transaction has moved after it has used now(). The
// transaction must have shown that time before. A value that changes without the warning remains a difference.
func (s Scene) isDocumentedWarning(want Responses, d *Difference) bool {
	if !strings.HasPrefix(d.Got, "N ") || !strings.Contains(d.Got, "the start time of the transaction has changed") {
		return false
	}
	for i := d.Step - 1; i >= 0; i-- {
		switch lines := want[i]; {
		case s[i].Session != s[d.Step].Session:
		case slices.Contains(lines, idleLine):
			return false
		case slices.ContainsFunc(lines, func(line string) bool { return strings.Contains(line, "now=") }):
			return true
		}
	}
	return false
}
