package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// columns lists the features of the main table, by the names that the programs print. Other
// features go into a second table.
var columns = []struct{ feature, title string }{
	{"connect", "connect"},
	{"types", "types"},
	{"prepared", "prepared"},
	{"transaction", "transaction"},
	{"error", "error"},
	{"cursor", "cursor"},
	{"copy", "COPY"},
	{"cancel", "cancel"},
	{"notify", "notify"},
	{"settings", "settings"},
	{"largeobject", "large objects"},
	{"batch", "batch"},
	{"reads", "reads"},
}

// pageHeader and pageFooter are the text of docs/drivers.md before and after the result tables.
const pageHeader = `# Driver compatibility

lsnproxy is tested with the drivers and tools below. For application frameworks, see [Frameworks](frameworks.md) and
[Results with real applications](applications.md). [Limitations](limitations.md) lists what differs from a direct connection.

## Common features

"ok" means that the feature behaves as it does on a direct connection. A dash means that the client has no such feature, or
that its test program does not cover it.

`

const pageFooter = `
## What each column tests

| column | test |
|---|---|
| connect | Logging in, and the error for a database that does not exist |
| types | Values of the common types, NULL and arrays, sent as parameters and read back |
| prepared | Prepared statements that run many times, also after the table is altered |
| transaction | Commit, rollback, savepoints, isolation levels and read-only transactions |
| error | The SQLSTATE of an error, using the session afterwards, and a failed transaction |
| cursor | Fetching a large result in batches |
| COPY | COPY in, COPY out, and a COPY that fails |
| cancel | Canceling a running statement, and statement_timeout |
| notify | An idle session receives another session's NOTIFY |
| settings | SET, SET LOCAL and RESET apply to the session and to no other session |
| large objects | Create, write, seek, read and unlink |
| batch | Many statements sent at once, with an error in the middle |
| reads | Each read sees the session's previous write, and some reads run on a follower (replica) |

## How drivers are tested

Each client has a test program in the directory compat. Two copies of the program run concurrently against three endpoints:

- the leader (primary), directly;
- the proxy in its default configuration;
- a proxy with only %d connections per server, so that clients have to share them. The pg_dump test runs one copy here.

A feature is ok if it passes in every run with the same result. The following command runs the tests and generates this page;
edit the text in compat/table.go. Add -secure to ARGS to test with TLS and passwords.

` + "```sh syntax\nmake compat ARGS=\"-out docs/drivers.md\"\n```\n"

// writeReport writes the results as a Markdown page.
func writeReport(w io.Writer, results []result) {
	fmt.Fprint(w, pageHeader)
	fmt.Fprint(w, "| client | version |")
	for _, c := range columns {
		fmt.Fprintf(w, " %s |", c.title)
	}
	fmt.Fprint(w, "\n|---|---|", strings.Repeat("---|", len(columns)), "\n")
	for _, r := range results {
		if r.version == "" {
			fmt.Fprintf(w, "| %s | not available |%s\n", r.client.name, strings.Repeat(" |", len(columns)))
		} else if slices.ContainsFunc(r.verdicts, isCommonFeature) {
			fmt.Fprintf(w, "| %s | %s |", r.client.name, r.version)
			for _, c := range columns {
				fmt.Fprintf(w, " %s |", r.formatStatus(c.feature))
			}
			fmt.Fprintln(w)
		}
	}
	writeExtraFeatures(w, results)
	fmt.Fprintf(w, pageFooter, smallPool)
}

// writeExtraFeatures writes the table of client-specific features.
func writeExtraFeatures(w io.Writer, results []result) {
	begun := false
	for _, r := range results {
		for _, v := range r.verdicts {
			if isCommonFeature(v) {
				continue
			}
			if !begun {
				fmt.Fprint(w, "\n## Client-specific features\n\n| client | feature | result |\n|---|---|---|\n")
				begun = true
			}
			fmt.Fprintf(w, "| %s | %s | %s |\n", r.client.name, strings.ReplaceAll(v.feature, "_", " "), r.formatStatus(v.feature))
		}
	}
}

func isCommonFeature(v verdict) bool {
	for _, c := range columns {
		if v.feature == c.feature {
			return true
		}
	}
	return false
}

func (r result) formatStatus(feature string) string {
	for _, v := range r.verdicts {
		if v.feature == feature && v.status != statusUnsupported {
			return string(v.status)
		}
	}
	return "-"
}

// countFailures returns the number of failed features. An installed client whose program reported
// nothing counts as one failure.
func countFailures(results []result) (n int) {
	for _, r := range results {
		if r.version != "" && len(r.verdicts) == 0 {
			n++
		}
		for _, v := range r.verdicts {
			if v.status == statusFailed {
				n++
			}
		}
	}
	return n
}
