package outbound

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// OIDs of the functions that the proxy calls with FunctionCall messages (pg_proc.dat).
const (
	InsertLSN   = 2852 // pg_current_wal_insert_lsn()
	ReplayLSN   = 3821 // pg_last_wal_replay_lsn()
	oidSnapshot = 5061 // pg_current_snapshot()
)

// AddQuery queues an internal query. In a transaction it uses the extended protocol, because a
// Query would drop the client's unnamed portal and statement (exec_simple_query in
// tcop/postgres.c).
func (q *Queue) AddQuery(sql string) {
	if q.Txn.ServerStatus() == wire.InTx {
		q.Request.ExtendedQuery(sql)
	} else {
		q.Request.Query(sql, exchange.Step{})
	}
}

// AddLSNCall queues a call of a function that returns an LSN, after the messages already queued.
func (q *Queue) AddLSNCall(oid uint32) {
	q.Request.Call(oid, exchange.ResultLSN)
	q.Request.LsnQueued, q.Request.LSN = true, 0
}

// AddSnapshotCall queues a call of pg_current_snapshot, which shows which transactions have
// finished on the server.
func (q *Queue) AddSnapshotCall() {
	q.Request.Call(oidSnapshot, exchange.ResultSnapshot)
	q.Request.Snapshot = topology.Snapshot{}
}
