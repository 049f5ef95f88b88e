package election

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
)

// breakDisk makes every write of a proxy fail, until the returned function is called.
func (g *group) breakDisk(id string) (repair func()) {
	closed, err := bbolt.Open(filepath.Join(g.t.TempDir(), "closed.db"), 0o600, nil)
	if err != nil {
		g.t.Fatal(err)
	}
	closed.Close()
	n := g.nodes[id]
	db := n.disk.db
	n.runBetweenEvents(func(*stateMachine) { n.disk.db = closed })
	return func() { n.runBetweenEvents(func(*stateMachine) { n.disk.db = db }) }
}

// A coordinator whose disk fails says so, and gets write leases from its successor. It votes again
// when the disk works, and then has everything on disk.
func TestDiskFails(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	g.decide("pg1:5432", three...)
	n := g.awaitCoordinator(three...)
	id := n.options.ID
	rest := without(three, id)
	repair := g.breakDisk(id)
	if err := n.Maintain(timeoutContext(t, 5*time.Second), Maintenance{time.Now().Add(time.Hour)}); err == nil {
		t.Error("a command succeeded without the disk")
	}
	second := g.decide("pg2:5432", rest...)
	g.waitFor("it writes without its disk", func() bool { return mayWrite(n, second.Epoch) && n.State().DiskError != "" })
	if s := n.State(); !strings.Contains(s.Trouble, "cluster.data") || !strings.Contains(s.Trouble, "database not open") || s.Coordinates {
		t.Errorf("state: %+v", s)
	}
	if err := n.VoteAlone(timeoutContext(t, 5*time.Second)); err == nil || !strings.Contains(err.Error(), "cluster.data") {
		t.Errorf("VoteAlone without the disk: %v", err)
	}

	g.kill(rest[0])
	g.waitFor("there is no majority without its vote", func() bool { return !mayWrite(n, second.Epoch) && !g.nodes[rest[1]].State().Quorum })
	repair()
	third := g.decide("pg3:5432", id, rest[1])
	if s := n.State(); s.DiskError != "" {
		t.Errorf("after the repair: %s", s.DiskError)
	}

	// Of these two, only the repaired proxy has stored the last record.
	g.kill(id)
	g.kill(rest[1])
	g.start(id, rest[0])
	g.waitFor("the record is read from the repaired disk", func() bool { return mayWrite(g.nodes[rest[0]], third.Epoch) })
}
