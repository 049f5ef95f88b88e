package readplan

import (
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A follower's replay LSN can go back when it restarts after a crash, and a restart closes every connection. So a health
// check holds for a connection only if it began after the connection was opened.

// Conn describes a connection to a follower.
type Conn struct {
	Node   int
	Opened topology.Instant
	Floor  lsn.Position // a replay position that was queried on this connection
}

// ConnHasReplayed reports whether the server behind c is known to have replayed a position. If not, the caller must query it
// on that connection.
func ConnHasReplayed(v *topology.View, c Conn, required lsn.Position) bool {
	return v.Proves(&v.Nodes[c.Node], c.Opened, required) || v.History.Covers(c.Floor, required)
}

// KnownReplayPosition returns what the server behind c is known to have replayed, given that ConnHasReplayed holds for required.
func KnownReplayPosition(v *topology.View, c Conn, required lsn.Position) lsn.Position {
	if n := &v.Nodes[c.Node]; n.Sampled >= c.Opened {
		return n.Position
	}
	return required
}

// MayHaveRestarted reports whether the server behind c may have restarted since the session's last read there. It may if c was
// opened after that read, unless one monitor connection has stayed open through both. The read's position must then become
// part of the token, and the token of the required position.
func MayHaveRestarted(v *topology.View, c Conn, m *memory.Memory) bool {
	n, last := &v.Nodes[c.Node], m.PendingAt()
	return m.PendingNode() == c.Node && c.Opened > last && (n.Watched > last || n.Sampled < c.Opened)
}
