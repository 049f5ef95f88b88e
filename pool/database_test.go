package pool

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestDatabaseName(t *testing.T) {
	var n databaseName
	conns := []*backend.Conn{{DatabaseOID: 1}, {DatabaseOID: 2}, {Dialed: 15}}
	for _, c := range []struct {
		what string
		oid  uint32
		at   topology.Instant
		want [3]bool
	}{
		{"not yet listed", 0, 5, [3]bool{true, true, true}},
		{"created", 1, 10, [3]bool{true, false, true}},
		{"renamed", 0, 20, [3]bool{false, true, false}},
		{"replaced", 2, 30, [3]bool{false, true, false}},
		{"a late report", 1, 25, [3]bool{false, true, false}},
		{"renamed back", 1, 40, [3]bool{true, false, false}},
	} {
		n.update(c.oid, c.at)
		for i, conn := range conns {
			if got := n.Load().includes(conn); got != c.want[i] {
				t.Errorf("%s: connection %d is included: %v", c.what, i, got)
			}
		}
	}
}
