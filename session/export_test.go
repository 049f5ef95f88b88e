package session

import (
	"net"
	"time"
)

// OverrideClientAddr makes all later logins appear to come from address a.
func (s *Server) OverrideClientAddr(a net.Addr) { s.addrOverride.Store(&a) }

// Drain shuts down like Close, but disconnects only idle clients until urgent has passed.
func (s *Server) Drain(urgent, grace time.Duration) { s.drainClients(urgent, grace) }

// DisableShortcut disables the shortcut, so that a task serves every read.
func (s *Server) DisableShortcut() { s.noShortcut.Store(true) }

// DisableHomeConns makes all later sessions log in as if every connection were already assigned.
func (s *Server) DisableHomeConns() { s.noHomeConns.Store(true) }

// SetSpareConnTimeout changes how long a Parse waits for the spare connection.
func (s *Server) SetSpareConnTimeout(d time.Duration) { s.spareWait.Store(int64(d)) }

// SetFirstCatalogTimeout changes how long requests wait for a database's first catalog. 0 means the default.
func (s *Server) SetFirstCatalogTimeout(d time.Duration) { s.catalogWait.Store(int64(d)) }

// PretendIdentServer makes the server assume that an ident server runs on its host.
func (s *Server) PretendIdentServer() { s.auth.AssumeIdentServer() }

// StoredBytes returns what counts toward maxStoredBytes.
func (s *Server) StoredBytes() int64 { return s.storedBytes.Load() }
