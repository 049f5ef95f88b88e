package equivalence

import (
	"fmt"
	"slices"
	"strings"
	"sync"
)

// Responses holds the normalized server messages for each step of a scene.
type Responses [][]string

// Play runs the scene against the server at addr. If concurrent is true, each session runs its
// steps as fast as it can, so that the sessions compete for connections; otherwise the steps run in
// order. Play fails only if it cannot connect or a response times out.
func (s Scene) Play(addr string, concurrent bool) (Responses, error) {
	return s.PlayWith(server(addr), concurrent)
}

// PlayWith is Play with a target that acts on the scene's events.
func (s Scene) PlayWith(target Target, concurrent bool) (Responses, error) {
	sessions := 0
	for _, step := range s {
		sessions = max(sessions, step.Session+1)
	}
	clients := make([]*client, sessions)
	for i := range clients {
		clients[i] = &client{target: target, session: i}
	}
	defer func() {
		for _, c := range clients {
			c.close()
		}
	}()
	answers := make(Responses, len(s))
	if !concurrent {
		for i, step := range s {
			var err error
			if answers[i], err = clients[step.Session].runStep(step); err != nil {
				return answers, fmt.Errorf("step %d: %w", i, err)
			}
		}
		return answers, nil
	}
	errs := make([]error, sessions)
	var wg sync.WaitGroup
	for number, c := range clients {
		wg.Go(func() { // PlayWith waits for this goroutine
			defer c.close() // release locks and connections that another session may be waiting for
			for i, step := range s {
				if step.Session != number {
					continue
				}
				if answers[i], errs[number] = c.runStep(step); errs[number] != nil {
					errs[number] = fmt.Errorf("step %d: %w", i, errs[number])
					return
				}
			}
		})
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return answers, err
		}
	}
	return answers, nil
}

// close ends the session and waits until the server has closed the connection, by which time the
// session's locks are released.
func (c *client) close() {
	if c.conn == nil {
		return
	}
	_, _ = c.roundTrip([]message{{'X', ""}})
}

// Difference is the first place at which two runs of a scene differ.
type Difference struct {
	Step, Line int
	Want, Got  string
}

func (d *Difference) String() string {
	return fmt.Sprintf("step %d, message %d:\n got %.600s\nwant %.600s", d.Step, d.Line, d.Got, d.Want)
}

// Compare returns the first difference between two runs, or nil if there is none.
func (s Scene) Compare(want, got Responses) *Difference {
	skipping := make(map[int]bool) // sessions with an allowed difference, whose messages are skipped up to ReadyForQuery
	for i := range want {
		a, b, session := want[i], got[i], s[i].Session
		for j := 0; j < max(len(a), len(b)); j++ {
			if skipping[session] {
				a, b = a[min(j, len(a)):], b[min(j, len(b)):]
				x, y := slices.IndexFunc(a, isReady), slices.IndexFunc(b, isReady)
				if x < 0 && y < 0 {
					break
				}
				a, b, j, skipping[session] = a[max(x, 0):], b[max(y, 0):], 0, false
			}
			if x, y := lineAt(a, j), lineAt(b, j); x != y {
				if skipping[session] = isAllowedDifference(x, y); !skipping[session] {
					return &Difference{i, j, x, y}
				}
			}
		}
	}
	return nil
}

// isAllowedDifference reports whether the proxy's message (got) is an acceptable substitute for the
// server's message (want). There are two cases.
//
// In a failed transaction, the proxy cannot prepare a statement on a connection that lacks it, so
// every use of that statement fails with 25P02. A server that has the statement also rejects the
// Bind, but it reports a wrong number of parameters first, and it can still describe a statement
// that returns no rows.
//
// DROP of a missing table in pg_temp reports either a missing schema or a missing table. This
// depends on whether the backend has ever had a temporary table, for any client.
func isAllowedDifference(want, got string) bool {
	const drop, none = "RDropErrorMsgNonExistent", `Mschema \"pg_temp\" does not exist`
	if strings.Contains(want, drop) && strings.Contains(got, drop) && strings.Contains(want+got, none) {
		return true
	}
	return strings.Contains(got, `\x00C25P02\x00`) &&
		(strings.Contains(want, `\x00C08P01\x00Mbind message supplies`) || strings.HasPrefix(want, "t "))
}

func isReady(line string) bool { return strings.HasPrefix(line, "Z ") }

func lineAt(lines []string, i int) string {
	if i < len(lines) {
		return lines[i]
	}
	return "(nothing)"
}
