// Package history tests read consistency. It runs many concurrent sessions against one or more
// addresses, records what each session wrote and read, and checks that history.
//
// The package uses only PostgreSQL's wire protocol, so an address can be a proxy, a server or any
// other read/write splitter. These faults are found from the recorded values alone, without a
// clock:
//
//   - stale: a read misses a write that was acknowledged to the same session
//   - backward: a read returns an older version than an earlier read of the same session
//   - unwritten: a read returns a value that was never written or was rolled back
//   - forked: two writes produced the same version of a shared row
//
// These faults are found only on shared rows, with the clock of the process that runs all sessions:
//
//   - late: a read misses a write that was acknowledged to any session before the read began
//   - local: a late read that used the same address as the write
//   - old: a read misses a write that was acknowledged more than a given time earlier
//   - unordered: the operations on a row are not linearizable, according to
//     github.com/anishathalye/porcupine
//
// Every row has an increasing version. A session chooses the versions of its own rows. A shared row
// is a counter that also stores the ID of its last write, so that each value identifies the write
// that produced it.
//
// [Run] runs this workload. [RunTables] runs a second workload, with several tables, views, joins,
// DDL and writes that bypass the proxy, to check freshness across tables.
package history
