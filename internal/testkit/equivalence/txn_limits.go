package equivalence

import (
	"context"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

// findDocumentedLimit returns the step that has caused a difference, if docs/routing.md describes that. Otherwise it returns -1.
// want has the responses of the leader.
func (c *Cluster) findDocumentedLimit(ctx context.Context, scene Scene, want Responses, d *Difference) (step int, err error) {
	// shown returns the first step of the open transaction whose response has a text.
	shown := func(text string) (first int) {
		first = -1
		for i := d.Step - 1; i >= 0 && (scene[i].Session != scene[d.Step].Session || !slices.Contains(want[i], idleLine)); i-- {
			if scene[i].Session == scene[d.Step].Session && strings.Contains(strings.Join(want[i], "\n"), text) {
				first = i
			}
		}
		return first
	}
	switch {
	// The transaction has moved after it has shown now(). A value that changes without this warning remains a difference.
	case strings.HasPrefix(d.Got, "N ") && strings.Contains(d.Got, "the start time of the transaction has changed") && shown("now=") >= 0:
		return d.Step, nil
	// The proxy cannot know which tables tx.on_follower reads, so a later rewrite of any table fails the transaction.
	case errorCode(d.Got) == "40001" && shown("follower=") >= 0:
		for step = d.Step - 1; step > shown("follower="); step-- {
			if scene[step].contains("truncate", "alter n type") {
				return step, nil
			}
		}
	}
	if refused, err := c.isDocumentedRefusal(ctx, scene, d); !refused {
		return -1, err
	}
	return d.Step, nil
}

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
