package bench

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// workload is what the clients of a cell do. Its transactions are those of a
// builtin script of pgbench, of a script that is written out here, or, where
// pgbench cannot do it, of clients of our own.
type workload struct {
	name   string
	writes bool     // so it needs the leader
	pair   bool     // clients with two connection strings read on a follower what they wrote to the leader
	modes  []string // in which it can run; nil: in all
	beside bool     // others write meanwhile
	args   []string // of pgbench
	script string   // for pgbench; %d is the number of accounts
	setup  string   // SQL that creates what the script calls
	own    func(*visitor) error
}

var workloads = []workload{
	{name: "select-only", args: []string{"--builtin", "select-only"}},
	{name: "simple-update", writes: true, args: []string{"--builtin", "simple-update"}},
	{name: "tpcb-like", writes: true, args: []string{"--builtin", "tpcb-like"}},
	// One short write in autocommit mode: its latency is that of a commit.
	{name: "commit", writes: true, script: `\set aid random(1, %d)
UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :aid;
`},
	// Writes a row and reads it back, each in a transaction of its own.
	{name: "write-then-read", writes: true, script: `\set aid random(1, %d)
UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :aid;
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
`},
	// What most applications are: many readers, and few writers.
	{name: "read-beside-writes", writes: true, beside: true, args: []string{"--builtin", "select-only"}},
	// Twenty queries a second from each client: what a proxy costs that mostly waits.
	{name: "now-and-then", script: `\set aid random(1, %d)
\sleep 50 ms
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
`},
	// select-only through a user function, after which a connection is reset for the next client.
	{
		name: "user-function", script: "\\set aid random(1, %d)\nSELECT balance(:aid);\n",
		setup: `CREATE FUNCTION balance(id int) RETURNS int LANGUAGE plpgsql STABLE AS
			'BEGIN RETURN (SELECT abalance FROM pgbench_accounts WHERE aid = id); END'`,
	},
	// The same with dynamic SQL, after which the server is asked for the session's state.
	{
		name: "dynamic-sql", writes: true, script: "\\set aid random(1, %d)\nSELECT dynamic_balance(:aid);\n",
		setup: `CREATE FUNCTION dynamic_balance(id int) RETURNS int LANGUAGE plpgsql AS
			'DECLARE n int; q text := ''SELECT abalance FROM pgbench_accounts WHERE aid = $1''; BEGIN EXECUTE q INTO n USING id; RETURN n; END'`,
	},
	// Comes, asks once and leaves.
	{name: "connect", args: []string{"--builtin", "select-only", "--connect"}},
	{name: "pipeline", modes: []string{"extended", "prepared"}, script: `\set aid random(1, %d)
\startpipeline
` + strings.Repeat("SELECT abalance FROM pgbench_accounts WHERE aid = :aid;\n", 10) + `\endpipeline
`},
	// 10 MB an answer.
	{name: "large-result", script: "SELECT repeat('x', 1000) FROM generate_series(1, 10000);\n"},
	{name: "copy", modes: []string{"simple"}, writes: true, own: (*visitor).copy},
	{name: "stale-reads", modes: []string{"simple"}, writes: true, pair: true, own: (*visitor).readBack},
}

// Workloads and Modes are what a Cell may name.
var (
	Workloads = names()
	Modes     = []string{"simple", "extended", "prepared"}
)

func names() []string {
	var all []string
	for _, w := range workloads {
		all = append(all, w.name)
	}
	return all
}

// workloadOf is the workload of that name; the command has refused others.
func workloadOf(name string) workload {
	i := slices.IndexFunc(workloads, func(w workload) bool { return w.name == name })
	if i < 0 {
		panic("bench: no workload " + name)
	}
	return workloads[i]
}

// createFunctions creates what the named workloads call.
func createFunctions(ctx context.Context, url string, names []string) error {
	for _, w := range workloads {
		if w.setup != "" && slices.Contains(names, w.name) {
			if err := execute(ctx, url, w.setup); err != nil {
				return fmt.Errorf("setting up %s: %w", w.name, err)
			}
		}
	}
	return nil
}

// runsIn reports whether it can run in a mode.
func (w workload) runsIn(mode string) bool { return w.modes == nil || slices.Contains(w.modes, mode) }

// onFollower reports whether a plain connection to a follower has a part in it.
func (w workload) onFollower() bool { return !w.writes || w.pair }

// pgbench are the arguments and the input that make pgbench do it.
func (w workload) pgbench(accounts int) (args []string, input string) {
	if w.script == "" {
		return w.args, ""
	}
	input = w.script
	if strings.Contains(input, "%d") {
		input = fmt.Sprintf(input, accounts)
	}
	return []string{"--file", "-"}, input
}
