package bench

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// workload defines the transactions that the clients of a cell run: a built-in pgbench script, a
// script given here, or a Go function where pgbench cannot do the job.
type workload struct {
	name              string
	writes            bool     // needs the leader
	splitConnections  bool     // clients write to the leader and read from a follower, if the system has both addresses
	modes             []string // supported protocols; nil means all
	backgroundWrites  bool     // other clients write during the run
	args              []string // pgbench arguments
	script            string   // pgbench script; %d is the number of accounts
	setup             string   // SQL that creates what the script calls
	customTransaction func(*customClient) error
}

var workloads = []workload{
	{name: "select-only", args: []string{"--builtin", "select-only"}},
	{name: "simple-update", writes: true, args: []string{"--builtin", "simple-update"}},
	{name: "tpcb-like", writes: true, args: []string{"--builtin", "tpcb-like"}},
	// One short write in autocommit mode: its latency is that of a commit.
	{name: "commit", writes: true, script: `\set aid random(1, %d)
UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :aid;
`},
	// Writes a row and reads it back, in separate transactions.
	{name: "write-then-read", writes: true, script: `\set aid random(1, %d)
UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = :aid;
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
`},
	// A typical application: many readers and few writers.
	{name: "read-beside-writes", writes: true, backgroundWrites: true, args: []string{"--builtin", "select-only"}},
	// Twenty queries a second per client, to measure a mostly idle proxy.
	{name: "now-and-then", script: `\set aid random(1, %d)
\sleep 50 ms
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
`},
	// Like select-only, but through a user function, which makes the proxy reset the connection for
	// the next client.
	{
		name: "user-function", script: "\\set aid random(1, %d)\nSELECT balance(:aid);\n",
		setup: `CREATE FUNCTION balance(id int) RETURNS int LANGUAGE plpgsql STABLE AS
			'BEGIN RETURN (SELECT abalance FROM pgbench_accounts WHERE aid = id); END'`,
	},
	// Like user-function, but with dynamic SQL, which makes the proxy query the server for the
	// session state.
	{
		name: "dynamic-sql", writes: true, script: "\\set aid random(1, %d)\nSELECT dynamic_balance(:aid);\n",
		setup: `CREATE FUNCTION dynamic_balance(id int) RETURNS int LANGUAGE plpgsql AS
			'DECLARE n int; q text := ''SELECT abalance FROM pgbench_accounts WHERE aid = $1''; BEGIN EXECUTE q INTO n USING id; RETURN n; END'`,
	},
	// Opens a new connection for each query.
	{name: "connect", args: []string{"--builtin", "select-only", "--connect"}},
	{name: "pipeline", modes: []string{"extended", "prepared"}, script: `\set aid random(1, %d)
\startpipeline
` + strings.Repeat("SELECT abalance FROM pgbench_accounts WHERE aid = :aid;\n", 10) + `\endpipeline
`},
	// Each result is 10 MB.
	{name: "large-result", script: "SELECT repeat('x', 1000) FROM generate_series(1, 10000);\n"},
	{name: "copy", modes: []string{"simple"}, writes: true, customTransaction: (*customClient).copyOutAndIn},
	{name: "stale-reads", modes: []string{"simple"}, writes: true, splitConnections: true, customTransaction: (*customClient).writeAndReadBack},
}

// Workloads and Modes list the valid values of Cell.Workload and Cell.Mode.
var (
	Workloads = workloadNames()
	Modes     = []string{"simple", "extended", "prepared"}
)

func workloadNames() []string {
	var all []string
	for _, w := range workloads {
		all = append(all, w.name)
	}
	return all
}

// findWorkload returns the named workload. It panics on an unknown name; the command validates
// names first.
func findWorkload(name string) workload {
	i := slices.IndexFunc(workloads, func(w workload) bool { return w.name == name })
	if i < 0 {
		panic("bench: no workload " + name)
	}
	return workloads[i]
}

// createFunctions creates the SQL functions that the named workloads call.
func createFunctions(ctx context.Context, url string, names []string) error {
	for _, w := range workloads {
		if w.setup != "" && slices.Contains(names, w.name) {
			if err := execSQL(ctx, url, w.setup); err != nil {
				return fmt.Errorf("setting up %s: %w", w.name, err)
			}
		}
	}
	return nil
}

// supportsMode reports whether the workload can run with the given query protocol.
func (w workload) supportsMode(mode string) bool {
	return w.modes == nil || slices.Contains(w.modes, mode)
}

// usesFollower reports whether the workload can run on a system that connects only to a follower
// for reads.
func (w workload) usesFollower() bool { return !w.writes || w.splitConnections }

// pgbenchArgs returns the pgbench arguments and standard input that run the workload.
func (w workload) pgbenchArgs(accounts int) (args []string, input string) {
	if w.script == "" {
		return w.args, ""
	}
	input = w.script
	if strings.Contains(input, "%d") {
		input = fmt.Sprintf(input, accounts)
	}
	return []string{"--file", "-"}, input
}
