package main

import (
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// system is what runs failovers and routes the clients in a lab.
type system string

const (
	systemLsnproxy system = "lsnproxy"
	systemPatroni  system = "patroni" // Patroni, etcd and HAProxy
	systemObserve  system = "observe" // Patroni, etcd and lsnproxy with failover.mode observe
)

// Every lab has its own network, so all use the same ports.
const (
	serverPort = 5432
	clientPort = 6432 // of lsnproxy or HAProxy
	httpPort   = 9432
	gossipPort = 7946
)

// result is the outcome of one lab.
type result struct {
	Job      job
	Elapsed  time.Duration
	LabError string   // why the lab could not run the scene
	Problems []string // what the system under test did wrong
	Findings findings

	Writable     time.Duration // the longest pause of writes at the proxies that had to go on; 0 if not measured
	Streaming    time.Duration // from the heal until both followers stream from the leader; 0 if they never do
	Whole        time.Duration // from the heal until every proxy also writes again; 0 if that never happens
	Faults       int
	HumanActions int // times that the cluster did not become whole by itself
	Corrections  int // mistakes that a person corrected, as a warning asked
}

// failsSuite reports whether the result makes the suite fail. Patroni's problems are only reported.
func (r result) failsSuite() bool {
	return r.LabError != "" || len(r.Problems) > 0 && r.Job.System != systemPatroni
}

func (r result) verdict() string {
	switch {
	case r.LabError != "":
		return "LAB ERROR: " + r.LabError
	case len(r.Problems) > 0:
		return "FAIL: " + strings.Join(r.Problems, "; ")
	}
	return "ok"
}

// lab is a running cluster. This process is its client host. Only the goroutine that runs the scene
// may call methods that can end the scene, as with testing.T.
type lab struct {
	job
	scene      scene
	network    *pgcluster.Network
	hosts      []*host
	h1, h2, h3 *host                  // the hosts; h1 has the first leader
	owner      *syscall.Credential    // the operating system user of the servers
	token      atomic.Pointer[string] // the proxies' http_token
	history    history
	workload   *workload
	faultAt    time.Time
	pending    *correction             // what the latest mistake needs; nil if nothing
	crashed    atomic.Pointer[service] // the last service that exited by itself

	mu     sync.Mutex // guards result.Problems and result.LabError
	result result
}

// runScene builds a lab and runs a scene in it. It cleans nothing up: see sandbox.go.
func runScene(j job) result {
	l := &lab{job: j, scene: findScene(j.Scene)}
	token := rand.Text() + rand.Text()
	l.token.Store(&token)
	l.runStep(func() {
		l.setUp()
		l.runStep(func() { l.scene.run(l) })
		if l.result.LabError == "" {
			l.finish()
		}
	})
	if l.result.LabError != "" {
		l.printDiagnosis()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.result
}

// runStep calls f and returns when f has returned or has been ended by abortf or fatalf.
func (l *lab) runStep(f func()) {
	var step sync.WaitGroup
	step.Go(f)
	step.Wait()
}

func (l *lab) setUp() {
	l.createHosts()
	if l.scene.prepare != nil {
		l.scene.prepare(l)
	}
	if l.System == systemLsnproxy {
		l.createServers()
	} else {
		l.startPatroni()
	}
	l.startMonitors()
	if l.System == systemPatroni {
		l.startHAProxy()
	} else {
		l.startProxies()
	}
	if l.scene.archives {
		l.takeBackup()
	}
	l.startWorkload()
	if _, why := l.awaitWhole(time.Now()); why != "" {
		l.abortf("the cluster did not start: %s", why)
	}
	l.logf("started: %s, %s, %s leads", l.System, l.Durability, l.leader())
	// Without this, the fault would always come at the same point of the systems' periodic work.
	time.Sleep(time.Second + mathrand.N(patroniLoopWait))
}

func (l *lab) createHosts() {
	account, err := user.Lookup("postgres")
	l.must(err)
	uid, err := strconv.ParseUint(account.Uid, 10, 32)
	l.must(err)
	gid, err := strconv.ParseUint(account.Gid, 10, 32)
	l.must(err)
	l.owner = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}

	l.mountDisk(l.Dir, "4g")
	l.makeDir(l.path("logs"))
	if l.Keep != "" {
		kept := filepath.Join(l.Keep, l.name())
		l.must(os.RemoveAll(kept)) // the logs of an earlier run
		l.must(os.MkdirAll(kept, 0o755))
		l.must(os.Chown(kept, int(uid), int(gid)))
		l.must(syscall.Mount(kept, l.path("logs"), "", syscall.MS_BIND, ""))
	}
	l.writeFile(l.path(".pgpass"), "*:*:*:*:"+password+"\n", 0o600)

	l.network, err = pgcluster.NewNetwork(3)
	l.must(err)
	for i, network := range l.network.Hosts {
		h := &host{Host: network, lab: l, id: i + 1}
		h.namespace = strings.TrimSpace(h.mustRun(nil, "readlink", "/proc/self/ns/net"))
		l.makeDir(h.path())
		l.hosts = append(l.hosts, h)
	}
	l.h1, l.h2, l.h3 = l.hosts[0], l.hosts[1], l.hosts[2]
	l.createFirewalls()
}

// beginFault starts the clock for the time limits of a scene.
func (l *lab) beginFault(format string, args ...any) {
	l.faultAt = time.Now()
	l.logf("FAULT: "+format, args...)
}

// heal undoes every fault as the hardware and the init system would: packets flow, disks have
// space, and services run. It does not repair any server. It returns when it began.
func (l *lab) heal() time.Time {
	l.healNetwork()
	began := time.Now()
	l.logf("healed")
	for _, h := range l.hosts {
		h.freeDisks()
		h.boot()
	}
	return began
}

// recoverCluster heals all faults and waits until the cluster is whole. If that needs a human
// action, it counts one and takes it. It reports whether the cluster is whole in the end.
func (l *lab) recoverCluster() bool {
	healed := l.heal()
	l.result.Streaming, l.result.Whole = 0, 0
	streamingAt, why := l.awaitWhole(healed)
	if !streamingAt.IsZero() {
		l.result.Streaming = streamingAt.Sub(healed)
	}
	if why == "" {
		l.result.Whole = time.Since(healed)
		l.logf("both followers stream after %s, whole after %s; %s leads", seconds(l.result.Streaming), seconds(l.result.Whole), l.leader())
		return true
	}
	l.result.HumanActions++
	l.failf("not whole %s after the heal: %s", seconds(time.Since(healed)), why)
	l.printDiagnosis()
	if l.System != systemLsnproxy {
		return false
	}
	l.repairManually()
	_, why = l.awaitWhole(time.Now())
	return why == ""
}

// finish ends every scene in the same way: it heals, requires a whole cluster and checks the
// history.
func (l *lab) finish() {
	if l.scene.name != randomScene.name { // which recovers after each fault
		l.recoverCluster()
	}
	l.workload.stop()
	l.must(os.WriteFile(l.path("logs", "history.log"), []byte(l.history.format()), 0o644))
	f := l.checkHistory()
	l.result.Findings = f
	l.logf("%s", f.summary())
	for _, example := range f.Examples {
		l.logf("  %s", example)
	}
	for _, problem := range f.problems(l.Durability == "sync") {
		l.failf("%s", problem)
	}
	if l.scene.archives && l.Agents {
		l.checkArchive()
	}
}

// checkHistory checks the history so far against the rows on the leader.
func (l *lab) checkHistory() findings {
	ops := l.history.snapshot() // before the rows are read, so that they include every write in it
	var rows map[string]int
	if leader := l.leader(); leader == nil {
		l.failf("lost writes cannot be counted without a leader")
	} else if found, err := leader.query(allRowsSQL); err != nil {
		l.failf("lost writes cannot be counted: %v", err)
	} else {
		rows = countRows(found)
	}
	return check(ops, rows)
}

const allRowsSQL = "SELECT who || '/' || n FROM writes"

// countRows counts the copies of each row in the result of allRowsSQL.
func countRows(found [][]string) map[string]int {
	rows := make(map[string]int)
	for _, row := range found {
		rows[row[0]]++
	}
	return rows
}

// printDiagnosis prints each proxy's status and the end of each log.
func (l *lab) printDiagnosis() {
	for _, h := range l.hosts {
		if h.proxy != nil && h.proxy.running() {
			out, _ := h.run(nil, l.path("lsnproxy"), "status", "--http", h.address(httpPort)) // the output explains a failure
			l.printIndented("status on "+h.String(), out, 40)
		}
	}
	logs, _ := filepath.Glob(l.path("logs", "*.log")) // the pattern is valid
	for _, path := range logs {
		if text, err := os.ReadFile(path); err == nil {
			l.printIndented(filepath.Base(path), string(text), 8)
		}
	}
}

func (l *lab) printIndented(title, text string, lastLines int) {
	l.logf("%s:", title)
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' })
	for _, line := range lines[max(0, len(lines)-lastLines):] {
		fmt.Fprintf(os.Stderr, "    %.400s\n", line)
	}
}

// clockFormat is the time of day in UTC, which is also what the logs in a lab use.
const clockFormat = "15:04:05.000"

func (l *lab) logf(format string, args ...any) {
	fmt.Fprintln(os.Stderr, time.Now().UTC().Format(clockFormat), fmt.Sprintf(format, args...))
}

// failf records a problem of the system under test. Any goroutine may call it.
func (l *lab) failf(format string, args ...any) {
	l.logf("FAIL: "+format, args...)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.result.Problems = append(l.result.Problems, fmt.Sprintf(format, args...))
}

// fatalf records a problem and skips the rest of the scene. The lab still heals and checks.
func (l *lab) fatalf(format string, args ...any) {
	l.failf(format, args...)
	l.printDiagnosis()
	runtime.Goexit()
}

// abortf ends the lab because it cannot do its own work.
func (l *lab) abortf(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.result.LabError = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func (l *lab) must(err error) {
	if err != nil {
		l.abortf("%v", err)
	}
}

func (l *lab) path(names ...string) string { return filepath.Join(l.Dir, filepath.Join(names...)) }

// makeDir creates a directory that belongs to the servers' user.
func (l *lab) makeDir(path string) {
	l.must(os.MkdirAll(path, 0o700))
	l.must(os.Chown(path, int(l.owner.Uid), int(l.owner.Gid)))
}

// writeFile creates a file that belongs to the servers' user.
func (l *lab) writeFile(path, text string, mode os.FileMode) {
	l.must(os.WriteFile(path, []byte(text), mode))
	l.must(os.Chown(path, int(l.owner.Uid), int(l.owner.Gid)))
}

// readFile returns the text of a file, or "" if it does not exist yet.
func (l *lab) readFile(path string) string {
	text, err := os.ReadFile(path)
	if !os.IsNotExist(err) {
		l.must(err)
	}
	return string(text)
}

func (l *lab) mountDisk(path, size string) {
	l.makeDir(path)
	l.must(syscall.Mount("partitions", path, "tmpfs", 0, fmt.Sprintf("size=%s,mode=700,uid=%d,gid=%d", size, l.owner.Uid, l.owner.Gid)))
}

// joinHosts formats each host and joins the results with commas.
func (l *lab) joinHosts(format func(*host) string) string {
	var all []string
	for _, h := range l.hosts {
		all = append(all, format(h))
	}
	return strings.Join(all, ",")
}

// joinAddresses lists the addresses of a port on all hosts, for a YAML sequence.
func (l *lab) joinAddresses(port int) string {
	return l.joinHosts(func(h *host) string { return strconv.Quote(h.address(port)) })
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.1f s", d.Seconds()) }
