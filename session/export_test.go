package session

import (
	"net"
	"time"
)

// ComeFrom makes it look as if all who log in from now on came from that address.
func (s *Server) ComeFrom(a net.Addr) { s.addrOverride.Store(&a) }

// Drain is Close; only who is idle has to go before urgent is over.
func (s *Server) Drain(urgent, grace time.Duration) { s.drainClients(urgent, grace) }

// CloseShortcut has every read go the whole way.
func (s *Server) CloseShortcut() { s.noShortcut.Store(true) }

// SetAnnouncing says whether commits wait until other proxies must have noticed this one.
func (s *Server) SetAnnouncing(on bool) { s.skipsAnnouncement.Store(!on) }

// PretendIdentServer makes the server assume that an ident server runs on its host.
func (s *Server) PretendIdentServer() { s.auth.AssumeIdentServer() }
