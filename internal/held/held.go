package held

import (
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/stats"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// State is the server connection that a session holds, and the reasons for holding it.
type State struct {
	Conn     *backend.Conn // nil if the session holds none
	Group    *pool.Group   // the pool group of Conn
	Epoch    uint64        // the leader epoch in which Conn was acquired, if it is a leader connection
	OnLeader bool          // Conn was acquired as a leader connection

	RecheckPins   bool      // Pins may be out of date and must be checked on the server
	Pins          route.Pin // reasons to hold Conn beyond the transaction; changed only by SetPins
	SequenceClaim uint32    // tells the session's latest use of sequences from its earlier ones (package reuse)

	Unresolved           *Unresolved // statements that ran on Conn, or nil
	UnresolvedOnLostConn *Unresolved // those of a connection that was lost, or nil
	DDLCatalogLoad       uint64      // sequence number of the first catalog load that will reflect the session's DDL

	Counters *stats.Counters
}

// IsPromoted reports whether the server of the held follower connection is known to accept writes.
func (h *State) IsPromoted() bool {
	return h.Conn.Role == topology.RoleLeader || !h.Group.HasCurrentRole(h.Conn)
}

// RecordStandbyStatus handles a server's report of in_hot_standby.
func (h *State) RecordStandbyStatus(value string) {
	if c := h.Conn; value == "off" && c.Role != topology.RoleLeader {
		c.Role, c.Unfit = topology.RoleLeader, true
	}
}

// ServerKeepsImplicitTxn reports whether the server leaves the implicit transaction open when a
// single-statement Query follows an Execute without a Sync. PostgreSQL 18 and later do.
func (h *State) ServerKeepsImplicitTxn() bool {
	major, _, _ := strings.Cut(h.Conn.Params["server_version"], ".")
	n, err := strconv.Atoi(major)
	return err != nil || n >= 18 // a version such as 19beta1 does not parse
}
