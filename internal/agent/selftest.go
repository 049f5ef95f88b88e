package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// selfTestTimeouts is how many times failover.timeout pass between two self-tests. After a failure,
// the next one follows after one timeout.
const selfTestTimeouts = 10

// runSelfTests finds out in advance what would keep the agent from fencing or rejoining its server.
func (a *agent) runSelfTests(ctx context.Context) {
	var due time.Time
	var testedWhileReady bool // since the server last became ready
	var cleanedPID, triedPID int
	hasTargetsToCancel := func(s *state) bool {
		return s.isRunningLeader() && s.order.OtherLeader == "" && s.server.pid != cleanedPID
	}
	// This is done once for each start of a leader, because a target that is set later is meant for a restore.
	cancelTargets := func() (err error) {
		if now, _ := a.snapshot(); hasTargetsToCancel(&now) {
			if err = a.newRejoin("").CancelRecoveryTargets(ctx); err == nil {
				cleanedPID = now.server.pid
			}
		}
		return err
	}
	for ctx.Err() == nil {
		s, changed := a.snapshot()
		testedWhileReady = testedWhileReady && s.server.ready
		// Some checks need a running server, so a start causes a test. A stop does not: the test's programs would slow the restart down.
		isDue := !time.Now().Before(due) || s.server.ready && !testedWhileReady
		if !s.active || !isDue || a.newRejoin("").IsBusy() {
			if hasTargetsToCancel(&s) && s.server.pid != triedPID { // a promotion causes no self-test
				triedPID = s.server.pid
				_ = cancelTargets() // the next self-test reports a failure
			}
			sleep(ctx, s.timeout/3, changed)
			continue
		}
		err := cmp.Or(a.testSelf(ctx, &s), cancelTargets())
		problem := ""
		if err != nil && ctx.Err() == nil {
			problem = "the self-test fails: " + err.Error()
		}
		if problem != "" && a.newRejoin("").IsBusy() {
			continue // a rejoin has moved the files that the test reads
		}
		if problem != s.selfTestProblem && problem != "" {
			a.Log.Error(problem)
		} else if problem != s.selfTestProblem {
			a.Log.Info("the self-test passes again")
		}
		a.update(func(s *state) bool { s.selfTestProblem = problem; return false })
		if due, testedWhileReady = time.Now().Add(s.timeout), s.server.ready; problem == "" {
			due = time.Now().Add(selfTestTimeouts * s.timeout)
		}
	}
}

// testSelf returns the first problem that it finds.
func (a *agent) testSelf(ctx context.Context, s *state) error {
	nodeErr := a.verifyNode(ctx)
	if nodeErr != nil && (s.server.pid == 0 || isConfigurationError(nodeErr)) {
		return nodeErr
	}
	job := a.newRejoin("")
	now, _ := a.snapshot()
	job.Env = now.env.variables // the running server's, without those that its next start would add
	if now.verified && now.server.ready {
		if err := job.ForgetInterruptedRewind(); err != nil {
			return err
		}
	}
	if interrupted, err := job.Interrupted(ctx); interrupted {
		return err // the server's configuration is elsewhere, and the next rejoin reports any problem
	}
	if err := job.CheckHost(ctx); err != nil {
		return err
	}
	if err := a.checkRestart(ctx, s); err != nil {
		return err
	}
	for _, address := range s.others { // each of them can become the leader
		source, err := a.conninfoFor(address)
		if err != nil {
			return err
		}
		limited, cancel := context.WithTimeout(ctx, s.timeout)
		err = a.newRejoin(source.String()).CheckSource(limited)
		cancel()
		if errors.Is(err, rejoiner.ErrMissingVolume) {
			return err
		}
		if isConfigurationError(err) {
			return fmt.Errorf("agent.connection does not work on %s: %w", address, err)
		}
	}
	if failed, ok := errors.AsType[*net.OpError](nodeErr); ok && failed.Op == "dial" || errors.As(nodeErr, new(*net.DNSError)) {
		return fmt.Errorf("the server runs, but agent.node does not lead to it from its own host: %w", nodeErr)
	}
	if isConnectionLoss(nodeErr) && now.server.ready && isConnectionLoss(a.verifyNode(ctx)) { // once could be a crash
		return fmt.Errorf("the server runs, but closes the connections of agent.connection; check its TLS settings: %w", nodeErr)
	}
	if len(a.StartCommand) == 0 {
		return cmp.Or(job.CheckKeepsNameAndPort(ctx), job.CheckKeepsConfig(ctx))
	}
	return nil
}

func isTimeout(err error) bool {
	return pgconn.Timeout(err) || errors.Is(err, context.DeadlineExceeded)
}

func isConnectionLoss(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// isConfigurationError reports whether an error will last until someone corrects it. The proxies
// report servers that are down or busy.
func isConfigurationError(err error) bool {
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok {
		return !pgops.IsTransientRefusal(refusal)
	}
	if isConnectionLoss(err) {
		return false // the text may mention TLS, but the server has only gone away
	}
	_, isSyntax := errors.AsType[*pgconn.ParseConfigError](err)
	return isSyntax || errors.Is(err, rejoiner.ErrPrivileges) || errors.Is(err, rejoiner.ErrConninfo) || errors.As(err, new(mismatchError)) ||
		err != nil && !isTimeout(err) && tlsFailure.MatchString(err.Error())
}

var tlsFailure = regexp.MustCompile(`tls error|tls: |x509: `)
