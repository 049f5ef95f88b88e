package session

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/topology"
)

// shouldAwaitFirstCatalog counts a batch that arrives before the database's catalog is first
// loaded, and reports whether the batch should wait for the load. It should if many batches have
// arrived, or if the catalog would let a read run on a follower.
func (s *session) shouldAwaitFirstCatalog() bool {
	if s.db.batchesBeforeCatalog.Add(1) > maxBatchesBeforeCatalog {
		return true
	}
	return s.policy.Current.Level != placement.LevelLeader && !s.policy.Current.Advise && slices.ContainsFunc(s.srv.board.View().Nodes, func(n topology.Node) bool {
		return n.Role == topology.RoleFollower && n.State == topology.Usable
	})
}
