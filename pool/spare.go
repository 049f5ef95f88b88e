package pool

// IsOverLimit reports whether the group has more connections than its limit, as it does while the
// spare for brief requests is open. Such a request must then release its connection after one response.
func (g *Group) IsOverLimit() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.openConn > g.maxConns()
}
