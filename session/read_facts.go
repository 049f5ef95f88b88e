package session

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
)

// clusterFacts implements readplan.Cluster for one read.
type clusterFacts struct {
	srv       *Server
	db        *database
	catalogID uint64 // the catalog that was current just before the read was classified
}

func (c *clusterFacts) HasWriteLease(leader int) bool { return c.srv.mayWriteTo(leader) }

func (c *clusterFacts) IsTakingOver() bool { return c.srv.isTakeOverInProgress() }

func (c *clusterFacts) Want(at lsn.Position) { c.srv.watcher.Want(at) }

func (c *clusterFacts) Stream() (decoded lsn.Position, paused bool) {
	paused = c.srv.stream.Paused() // before the stream can resume, and before the position is read
	c.srv.stream.RecordDependentRead()
	return c.srv.stream.Decoded(), paused
}

func (c *clusterFacts) PositionForTables(at lsn.Position, tables *route.Footprint) (lsn.Position, bool) {
	c.srv.stream.RecordDependentRead()
	lowered, ok := c.db.Freshness().RequiredPositionForTables(at, tables)
	// after DDL, the statement may read other tables than those found when it was classified
	if ok && c.db.Catalog().ID() != c.catalogID {
		return c.db.Freshness().RequiredPositionForTables(at, &route.Footprint{})
	}
	return lowered, ok
}

// sessionPools implements readplan.Pools.
type sessionPools session

func (p *sessionPools) Load(node int) placement.Load {
	g := p.source.Group(node)
	if node == p.srv.board.View().Leader {
		return placement.Load(g.FallbackLoad())
	}
	return placement.Load(g.Load())
}

func (p *sessionPools) IsLeaderFull() bool { return p.source.MustWaitForLeader(p.settings.Current) }

func (p *sessionPools) HasRoomForOverflow(leader int) bool {
	return p.source.Group(leader).HasRoomForOverflow()
}
