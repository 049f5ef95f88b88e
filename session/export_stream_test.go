package session

import (
	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
)

// FilterCommits lets a test change each commit from the WAL stream before it is recorded.
func (s *Server) FilterCommits(filter func(*wal.Commit)) { s.stream.FilterCommits(filter) }

// IsLoadingRelationMap reports whether a database still awaits its relation map. The first map makes
// the proxy load the catalog again.
func (s *Server) IsLoadingRelationMap(database string) bool {
	_, due := s.catalogs.Database(database).Freshness().NextMapLoad()
	return due || s.stream.Stat().State == walstream.Connecting
}

// HasCatalog reports whether a database's catalog is loaded and current.
func (s *Server) HasCatalog(database string) bool {
	return s.catalogs.Database(database).Catalog() != nil
}
