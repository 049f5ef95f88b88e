package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// The scenes in this file have clients of their own, in addition to the workload.

// requireQuery runs statements that must succeed.
func (l *lab) requireQuery(s *session, sql string) [][]string {
	rows, err := s.query(context.Background(), sql)
	if err != nil {
		l.fatalf("%s: %v", sql, err)
	}
	return rows
}

// startQuery runs statements in the background. The channel receives their error.
func startQuery(s *session, sql string) <-chan error {
	done := make(chan error, 1)
	// The goroutine ends within the session's timeout.
	go func() {
		_, err := s.query(context.Background(), sql)
		done <- err
	}()
	return done
}

// countBackends counts the backends of the host's server that match a condition on pg_stat_activity.
func (h *host) countBackends(condition string) int {
	return len(h.mustQuery("SELECT 1 FROM pg_stat_activity WHERE " + condition))
}

func proxyFrozen(l *lab) {
	s := l.h1.proxySession(time.Minute)
	l.requireQuery(s, "BEGIN; INSERT INTO scratch VALUES ('held')")
	l.beginFault("the proxy on host 1 is frozen, and the host is cut off with its clients")
	l.h1.proxy.signal(syscall.SIGSTOP)
	l.isolate(l.h1)
	commit := startQuery(s, "COMMIT")
	l.requireFailover(l.h1, failoverLimit)
	l.h1.proxy.signal(syscall.SIGCONT)
	switch err := <-commit; outcomeOf(err) {
	case succeeded:
		l.failf("the proxy acknowledged a COMMIT after its lease had expired")
	case timedOut:
		l.failf("the proxy never responded to the COMMIT")
	default:
		l.logf("the COMMIT failed: %v", err)
	}
	l.requireWritesOrNotReady(l.h1)
}

func cancelledCommit(l *lab) {
	s := l.h2.proxySession(sessionTimeout)
	l.requireQuery(s, "SELECT 1")
	l.beginFault("no follower reaches the server on host 1")
	l.cutReplication(l.h1)
	insert := startQuery(s, "INSERT INTO scratch VALUES ('cancelled')")
	l.mustReach("the commit waits for a standby", func() bool { return l.h1.countBackends("wait_event = 'SyncRep' AND query LIKE '%''cancelled''%'") > 0 })
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	l.must(s.conn.CancelRequest(ctx))
	// The proxy may respond at once, or hold the cancel request back.
	l.becomesTrue(2*time.Second, func() bool { return len(insert) > 0 })
	l.beginFault("host 1 crashes")
	l.crash(l.h1)
	leader := l.requireFailover(l.h1, failoverLimit)
	err := <-insert
	l.logf("error of the cancelled commit: %v", err)
	if err == nil && len(leader.mustQuery("SELECT 1 FROM scratch WHERE note = 'cancelled'")) == 0 {
		l.failf("the cancelled commit was acknowledged and is lost")
	}
}

func oldLeaderReturns(l *lab) {
	idle, busy := l.h2.proxySession(sessionTimeout), l.h2.proxySession(sessionTimeout)
	l.requireQuery(idle, "SELECT 1")
	l.requireQuery(busy, "SELECT 1")
	leaderInMinority(l)
	l.requireQuery(busy, "BEGIN; INSERT INTO scratch VALUES ('busy')")
	l.recoverCluster()
	// The coordinator also ends sessions on the old leader, and the proxies learn of that later.
	time.Sleep(5 * time.Second)
	l.requireQuery(idle, "SELECT 1")
	l.requireQuery(busy, "COMMIT")
}

const smallPoolSize = 2

func abandonedWrites(l *lab) {
	l.h1.mustQuery("CREATE TABLE locked (n int); GRANT ALL ON locked TO app")
	holder := l.h1.serverSession("postgres", sessionTimeout)
	defer holder.close()
	l.beginFault("a table is locked, and clients of host 2 abandon their writes to it")
	l.requireQuery(holder, "BEGIN; LOCK locked")
	most := 0
	for range 6 {
		var clients sync.WaitGroup
		for range smallPoolSize {
			clients.Go(func() { abandonQuery(l.h2.proxySession(time.Second), "INSERT INTO locked VALUES (1)") })
		}
		clients.Wait()
		most = max(most, l.h1.countBackends("wait_event_type = 'Lock' AND query LIKE 'INSERT INTO locked%'"))
	}
	l.logf("at most %d backends waited for the lock", most)
	// One more is allowed for a backend that is just exiting.
	if most == 0 || most > smallPoolSize+1 {
		l.failf("%d backends waited for the lock, with pool.size %d", most, smallPoolSize)
	}
}

// abandonQuery sends a statement and later closes the socket without a cancel request, as a killed
// client does.
func abandonQuery(s *session, sql string) {
	if _, err := s.query(context.Background(), ""); err != nil {
		return // the pool is exhausted
	}
	s.conn.Exec(context.Background(), sql)
	time.Sleep(s.timeout)
	_ = s.conn.Conn().Close() // nothing is left to do with it
}

func oldReadsLeaderUnreachable(l *lab) {
	h := l.otherFollower()
	l.beginFault("%s does not reach host 1", h)
	l.cut(l.h1, h, allPackets)
	l.checkReadAge(h)
}

func oldReadsHostIsolated(l *lab) {
	h := l.otherFollower()
	l.beginFault("%s is cut off with its clients", h)
	l.isolate(h)
	l.checkReadAge(h)
}

// checkReadAge reads at a host whose follower receives no WAL, when that has lasted for longer than
// reads.max_lag (10 s). A read may fail, but must not return data from before the fault. The
// statement that the host's writer had in progress must also get a response.
func (l *lab) checkReadAge(h *host) {
	sql := fmt.Sprintf("SELECT max(n) FROM writes WHERE who = '%s'", sessionWriterName(l.h1))
	l.holdFault(time.Second)
	old, err := strconv.Atoi(l.h1.mustQuery(sql)[0][0])
	l.must(err)
	l.holdFault(14 * time.Second)
	var clients sync.WaitGroup
	for _, level := range []string{"session", "bounded, staleness=1s"} {
		var once sync.Once
		for range 6 {
			clients.Go(func() {
				s := h.proxySession(4 * time.Second)
				defer s.close()
				rows, err := s.query(context.Background(), "/* lsnproxy: consistency="+level+" */ "+sql)
				if err != nil {
					return
				}
				if n, _ := strconv.Atoi(rows[0][0]); n <= old { // 0 for NULL
					once.Do(func() { l.failf("a read at the level %s returned data that is 13 s old", strings.Split(level, ",")[0]) })
				}
			})
		}
	}
	clients.Wait()
	l.requireWritesOrNotReady(h)
	l.require(time.Until(l.faultAt.Add(sessionTimeout-5*time.Second)), "the writer's statement gets a response", func() bool {
		for _, o := range l.history.snapshot() {
			if o.host == h.id && o.kind == sessionWrite && o.ended.After(l.faultAt.Add(time.Second)) {
				return true
			}
		}
		return false
	})
}
