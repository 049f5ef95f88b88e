package proxy

import "github.com/lsnproxy/lsnproxy/admin"

// listQueries returns the statistics per statement, for SHOW QUERIES.
func (p *Proxy) listQueries() (all []admin.Query) {
	for _, q := range p.server.Queries() {
		all = append(all, admin.Query(q))
	}
	return all
}
