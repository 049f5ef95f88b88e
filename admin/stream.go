package admin

import (
	"maps"
	"slices"
)

// ReadsStatus says how a proxy decides whether a follower is fresh enough for a read.
type ReadsStatus struct {
	Consistency string `json:"consistency"` // the value of the key reads.consistency
	// no other proxy is running, so reads at the consistency level "auto" need not query the
	// leader's LSN
	Alone        bool         `json:"alone"`
	OtherProxies int          `json:"other_proxies"`
	Stream       StreamStatus `json:"wal_stream"`
}

// StreamStatus is the state of the replication connection over which the proxy reads the leader's
// WAL.
type StreamStatus struct {
	State    string `json:"state"`              // off, connecting, streaming or unavailable
	Why      string `json:"why,omitempty"`      // why the proxy is not streaming
	Remedy   string `json:"remedy,omitempty"`   // suggested action, such as a missing GRANT
	Position string `json:"position,omitempty"` // LSN up to which WAL is decoded
	LagBytes uint64 `json:"lag_bytes"`
	// number of databases for which the proxy tracks which tables each commit changed
	Databases int `json:"databases"`
}

// Stream holds the statistics of the replication connection over which the proxy reads the leader's
// WAL. States, LagBytes, Databases and Alone are current values; all other fields are cumulative.
type Stream struct {
	States map[string]bool // by state name; true only for the current state
	// decoded commits, by how much they may have changed: "none", "tables", "database" or "cluster"
	Commits                  map[string]uint64
	Bytes, LagBytes          uint64
	Restarts                 uint64
	CatalogChanges, MapLoads uint64
	Databases                int
	Alone                    bool
}

var streamMetrics = []metric{
	newGauge("wal_stream_state", "1 for the current state of the stream of the leader's WAL: off, connecting, streaming or unavailable.", []string{"state"},
		func(s *Snapshot, out emitFunc) {
			for _, state := range slices.Sorted(maps.Keys(s.Stream.States)) {
				out(boolToFloat(s.Stream.States[state]), state)
			}
		}),
	newCounter("wal_stream_bytes_total", "Bytes of WAL received from the leader.", nil, newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Stream.Bytes })),
	newGauge("wal_stream_lag_bytes", "WAL that the leader had flushed and the proxy had not yet received, as of the leader's last message.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Stream.LagBytes })),
	newCounter("wal_stream_restarts_total", "Restarts of the WAL stream. The proxy treats each restart as a write to all tables.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Stream.Restarts })),
	newCounter("wal_stream_commits_total", "Commits decoded from the WAL stream, by which reads must wait for them: none, reads of the changed tables, of the database, or of the cluster.", []string{"scope"},
		func(s *Snapshot, out emitFunc) {
			for _, scope := range slices.Sorted(maps.Keys(s.Stream.Commits)) {
				out(float64(s.Stream.Commits[scope]), scope)
			}
		}),
	newCounter("wal_stream_catalog_changes_total", "Times the WAL stream invalidated the proxy's cached catalog of a database.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Stream.CatalogChanges })),
	newCounter("wal_stream_map_loads_total", "Times a database's map from relation files to table names was loaded from a follower.", nil,
		newUnlabeledCollectFunc(func(s *Snapshot) uint64 { return s.Stream.MapLoads })),
	newGauge("wal_stream_databases", "Databases whose commits are tracked by table.", nil, newUnlabeledCollectFunc(func(s *Snapshot) int { return s.Stream.Databases })),
	newGauge("alone", "1 if no other proxy serves the same cluster, so that reads at level auto need not query the leader's LSN.", nil,
		func(s *Snapshot, out emitFunc) { out(boolToFloat(s.Stream.Alone)) }),
}

func buildShowFreshnessRows(s *Source) [][]string {
	r := s.currentStatus().Reads
	if r == nil {
		return nil
	}
	return [][]string{{
		r.Consistency, formatBool(r.Alone), formatNumber(r.OtherProxies),
		r.Stream.State, r.Stream.Position, formatNumber(r.Stream.LagBytes), formatNumber(r.Stream.Databases), r.Stream.Why, r.Stream.Remedy,
	}}
}
