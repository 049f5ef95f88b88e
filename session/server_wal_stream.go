package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
)

// startWALStream starts the reader of the leader's WAL. The reader connects to the leader only
// while Options.WALStream is true.
func (s *Server) startWALStream() {
	s.stream = walstream.New(walstream.Options{
		Board: s.board, Watch: s.watcher, Log: s.log,
		Login: func() backend.Login { return s.options().Monitor },
	})
	s.stream.Enable(s.options().WALStream)
	s.stream.Start(s.ctx) // at shutdown, s.catalogs.Wait also waits for the stream to stop
}

// StreamStat returns the state and the counters of the WAL stream.
func (s *Server) StreamStat() walstream.Stat { return s.stream.Stat() }
