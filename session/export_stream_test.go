package session

import "github.com/lsnproxy/lsnproxy/internal/wal"

// FilterCommits lets a test change each commit from the WAL stream before it is recorded.
func (s *Server) FilterCommits(filter func(*wal.Commit)) { s.stream.FilterCommits(filter) }
