package proxy

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// CheckResult sums up what CheckServers found.
type CheckResult struct {
	Errors    int // problems that keep the proxy from using a server or from working as configured
	Warnings  int
	Usable    int // servers that accept the monitoring role's login and pass a health check
	Refusing  int // servers that respond, but that the proxy cannot use
	Unchecked int // servers that do not respond, or accept no connections at the moment
}

// finding is one problem, with the steps that fix it.
type finding struct {
	isError bool
	problem string
	fix     string // instructions for fixing the problem, as indented lines
}

// formatFixInstructions returns an instruction followed by lines that are ready to paste.
func formatFixInstructions(instruction string, lines ...string) string {
	text := "  " + instruction + "\n"
	for _, line := range lines {
		text += "    " + line + "\n"
	}
	return text
}

// printReport prints what works on each server, and then each distinct problem with the servers
// that it applies to. The last argument holds the problems of the cluster as a whole.
func printReport(w io.Writer, checks []*serverCheck, clusterProblems []finding) (result CheckResult) {
	findings, servers := clusterProblems, make(map[finding][]string)
	for _, s := range checks {
		fmt.Fprintf(w, "%s: %s\n", s.address, s.description)
		if len(s.working) > 0 {
			fmt.Fprintf(w, "  works: %s\n", strings.Join(s.working, ", "))
		}
		switch s.outcome {
		case serverUsable:
			result.Usable++
		case serverRefusing:
			result.Refusing++
		case serverUnchecked:
			result.Unchecked++
		}
		for _, f := range s.findings {
			if !slices.Contains(findings, f) {
				findings = append(findings, f)
			}
			servers[f] = append(servers[f], s.address)
		}
	}
	for _, f := range findings {
		severity, count := "warning", &result.Warnings
		if f.isError {
			severity, count = "error", &result.Errors
		}
		*count++
		fmt.Fprintf(w, "\n%s: %s\n", severity, f.problem)
		if len(servers[f]) > 0 {
			fmt.Fprintf(w, "  Found on %s.\n", strings.Join(servers[f], ", "))
		}
		fmt.Fprint(w, f.fix)
	}
	fmt.Fprintln(w)
	return result
}
