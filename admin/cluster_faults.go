package admin

import "fmt"

// ClusterFaults lists the faults of this proxy's part in the cluster of proxies. Clients may not
// notice them, but each makes it more likely that the next fault stops writes.
type ClusterFaults struct {
	Disk  string // why the proxy cannot write to cluster.data; empty if it can
	Links []BlockedLink
}

// BlockedLink is a protocol that is blocked between this proxy and another running proxy.
type BlockedLink struct {
	Peer     string // the other proxy's ID
	Protocol string // "UDP" or "TCP"
	Why      string // names the direction, the addresses and the ports
}

// listWarnings returns a warning for each fault. f may be nil.
func (f *ClusterFaults) listWarnings() (all []Concern) {
	if f == nil {
		return nil
	}
	if f.Disk != "" {
		all = append(all, Concern{Why: f.Disk, Remedy: "free space in cluster.data, or repair its disk; the proxy then votes again without a restart"})
	}
	for _, l := range f.Links {
		all = append(all, Concern{Why: l.Why, Remedy: fmt.Sprintf("allow %s on the port of cluster.bind between the proxies", l.Protocol)})
	}
	return all
}

// readinessNote returns the text to append to a successful /readyz response. A failed disk does not
// make the proxy unready, because it still serves clients. f may be nil.
func (f *ClusterFaults) readinessNote() string {
	if f == nil || f.Disk == "" {
		return ""
	}
	return "; " + f.Disk
}

var clusterFaultMetrics = []metric{
	newGauge("cluster_disk_failed", "1 while this proxy does not vote because it cannot write to cluster.data, otherwise 0.", nil,
		func(s *Snapshot, out emitFunc) {
			if s.ClusterFaults != nil {
				out(boolToFloat(s.ClusterFaults.Disk != ""))
			}
		}),
	newGauge("cluster_link_blocked", "1 while this protocol (UDP or TCP) is blocked between this proxy and a running peer, in either direction. Absent otherwise.", []string{"peer", "protocol"},
		func(s *Snapshot, out emitFunc) {
			if s.ClusterFaults == nil {
				return
			}
			for _, l := range s.ClusterFaults.Links {
				out(1, l.Peer, l.Protocol)
			}
		}),
}
