package session

// ShareDefinitionChanges makes the server report DDL to the cluster's other proxies by calling
// send. The send function must not block, and may lose packets. ShareDefinitionChanges must be
// called at most once.
func (s *Server) ShareDefinitionChanges(send func(packet []byte)) { s.catalogs.StartDDLNotices(send) }

// ReceiveDefinitionChange handles a packet from another proxy, and reports whether it was a DDL
// notice.
func (s *Server) ReceiveDefinitionChange(packet []byte) bool {
	return s.catalogs.HandleDDLNotice(packet)
}
