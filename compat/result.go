package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// endpoint is an address that clients are tested against: the leader or a proxy.
type endpoint struct {
	name, host, port string
	http             string // the proxy's HTTP address; "" for a direct connection
}

func (w endpoint) hasSmallPool() bool { return strings.HasSuffix(w.name, "connections") }

// verdict is the result of one feature test.
type verdict struct {
	feature string
	status  status
	detail  string // what the program observed, or the error
}

type status string

const (
	statusOK          status = "ok"
	statusFailed      status = "FAIL"
	statusUnsupported status = "none" // the client does not have this feature
)

// result holds the test results of one client.
type result struct {
	client   client
	version  string // "" if the client is not installed
	verdicts []verdict
}

// copies names the concurrent copies of each program. The name is part of each copy's table names.
var copies = []string{"a", "b"}

// testEndpoints runs the client's program against every endpoint and keeps the worst verdict for
// each feature. The first endpoint must be the direct connection.
func (r *result) testEndpoints(ctx context.Context, sourceDir, builtDir string, endpoints []endpoint) error {
	direct := map[string]string{} // for each feature, the detail text that was observed on the direct connection
	for _, w := range endpoints {
		copies := copies
		if r.client.singleCopyOnSmallPool && w.hasSmallPool() {
			copies = copies[:1]
		}
		if w.http != "" {
			if err := awaitFollower(ctx, w, r.client.objectPrefix("a")+"_reads"); err != nil {
				return err
			}
		}
		before, err := countFollowerReads(w.http)
		if err != nil {
			return err
		}
		reported := make([][]verdict, len(copies))
		var group errgroup.Group
		for i, copyName := range copies {
			group.Go(func() error {
				reported[i] = r.runProgram(ctx, sourceDir, builtDir, w, copyName)
				return nil
			})
		}
		_ = group.Wait()
		after, err := countFollowerReads(w.http)
		if err != nil {
			return err
		}
		for _, v := range slices.Concat(reported...) {
			if seen, ok := direct[v.feature]; !ok {
				direct[v.feature] = v.detail
			} else if v.status == statusOK && v.detail != seen {
				v.status, v.detail = statusFailed, fmt.Sprintf("saw %q, directly %q", v.detail, seen)
			}
			if v.feature == "reads" && w.http != "" && before == after {
				v.status, v.detail = statusFailed, "no follower served a read"
			}
			r.addVerdict(v, w)
		}
		r.failMissingFeatures(reported, w)
	}
	fmt.Fprintf(os.Stderr, "%s: %d features\n", r.client.name, len(r.verdicts))
	return nil
}

// addVerdict merges the verdict of one run into r. A recorded failure is never overwritten.
func (r *result) addVerdict(v verdict, w endpoint) {
	if v.status == statusFailed {
		fmt.Fprintf(os.Stderr, "%s %s: %s FAIL %s\n", r.client.name, w.name, v.feature, v.detail)
	}
	i := slices.IndexFunc(r.verdicts, func(known verdict) bool { return known.feature == v.feature })
	switch {
	case i < 0:
		r.verdicts = append(r.verdicts, v)
	case r.verdicts[i].status != statusFailed:
		r.verdicts[i] = v
	}
}

// failMissingFeatures records a failure for each known feature that one of the concurrent copies of
// the program did not report.
func (r *result) failMissingFeatures(reported [][]verdict, w endpoint) {
	for _, known := range slices.Clone(r.verdicts) {
		for _, verdicts := range reported {
			if !slices.ContainsFunc(verdicts, func(v verdict) bool { return v.feature == known.feature }) {
				r.addVerdict(verdict{known.feature, statusFailed, "not reached"}, w)
			}
		}
	}
}

// programTimeout limits one run of a program, so that a hanging statement cannot block the suite.
const programTimeout = 5 * time.Minute

// runProgram runs one copy of the client's program and returns its verdicts. If the program itself
// fails, that is reported as a failed feature named "program".
func (r *result) runProgram(ctx context.Context, sourceDir, builtDir string, w endpoint, copyName string) []verdict {
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()
	cmd := r.client.newCommand(ctx, sourceDir, builtDir)
	cmd.Env = slices.Concat(os.Environ(), r.client.environment(), []string{
		"PGHOST=" + w.host, "PGPORT=" + w.port, "COMPAT_NAME=" + r.client.objectPrefix(copyName),
	})
	var out, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &stderr
	// On a timeout, kill the program's child processes too.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	err := cmd.Run()
	verdicts := parseVerdicts(out.String())
	if err != nil {
		verdicts = append(verdicts, verdict{"program", statusFailed, fmt.Sprintf("%v: %s", err, lastKilobyte(stderr.String()))})
	}
	return verdicts
}

// parseVerdicts extracts the verdict lines from a program's output and ignores all other lines.
func parseVerdicts(out string) (verdicts []verdict) {
	lines := bufio.NewScanner(strings.NewReader(out))
	for lines.Scan() {
		feature, rest, _ := strings.Cut(lines.Text(), " ")
		word, detail, _ := strings.Cut(rest, " ")
		switch s := status(word); s {
		case statusOK, statusFailed, statusUnsupported:
			verdicts = append(verdicts, verdict{feature, s, strings.TrimSpace(detail)})
		}
	}
	return verdicts
}

// lastKilobyte returns the last 1000 bytes of text, on one line.
func lastKilobyte(text string) string {
	text = oneLine(text)
	return text[max(0, len(text)-1000):]
}
