package proxy

import (
	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// pgBouncerVersion is the PgBouncer release whose tables the console imitates.
const pgBouncerVersion = "1.25.2"

// newPgBouncerConsoleCallbacks returns the callbacks that fill the PgBouncer-compatible console tables.
func (p *Proxy) newPgBouncerConsoleCallbacks() *admin.PgBouncer {
	return &admin.PgBouncer{
		Console: config.PgBouncerConsole, Version: pgBouncerVersion,
		Traffic: func() []admin.Traffic { return toAdminTraffic(p.server.Traffic()) },
		Lately:  func() []admin.Traffic { return toAdminTraffic(p.server.Lately()) },
		Databases: func(name string) admin.Limits {
			l := p.currentConfig().PgBouncerLimits(name, "")
			if v := p.board.View(); v.Leader != topology.NoLeader {
				_, l.Host, l.Port, _ = servers.SplitAddress(v.Nodes[v.Leader].Address)
			}
			return l
		},
		Users: func(name string) admin.Limits { return p.currentConfig().PgBouncerLimits("", name) },
		Names: func() (databases, users []string) { return p.currentConfig().ConfiguredNames() },
		Config: func() []admin.Setting {
			c := p.currentConfig().Config
			return append(c.SettingsAsPgBouncer(), c.ListSettings(p.defaultHost)...)
		},
	}
}

func toAdminTraffic(all []session.Traffic) []admin.Traffic {
	rows := make([]admin.Traffic, len(all))
	for i, t := range all {
		rows[i] = admin.Traffic{
			Database: t.Database, Logins: t.Logins, Queries: t.Queries, Transactions: t.Transactions, Lent: t.Lent, Received: t.Received, Sent: t.Sent,
			InTransactions: t.InTransactions, InQueries: t.InQueries, Waited: t.Waited, Parsed: t.Parsed, Prepared: t.Prepared, Bound: t.Bound,
		}
	}
	return rows
}
