package pgops

// StandbyLimits are the settings that must not be lower on a standby than on its primary
// ("Administrator's Overview" of hot standby in the manual), with their names in pg_controldata.
var StandbyLimits = [...]struct{ Name, ControlField string }{
	{"max_connections", "max_connections setting"},
	{"max_worker_processes", "max_worker_processes setting"},
	{"max_wal_senders", "max_wal_senders setting"},
	{"max_prepared_transactions", "max_prepared_xacts setting"},
	{"max_locks_per_transaction", "max_locks_per_xact setting"},
}
