package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
)

// startWALStream creates the WAL stream. It connects only while Options.WALStream is set.
func (s *Server) startWALStream() {
	s.stream = walstream.New(walstream.Options{
		Board: s.board, Watch: s.watcher, Log: s.log,
		Login: func() backend.Login { return s.options().Monitor },
	})
	s.stream.Enable(s.options().WALStream)
	s.stream.Start(s.ctx) // Server.Close waits for the stream to stop, through definitions.Keeper.Wait
}

// StreamStat returns the state and the counters of the WAL stream.
func (s *Server) StreamStat() walstream.Stat { return s.stream.Stat() }
