package admin

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A fault of the cluster of proxies is a warning with a metric, and leaves the proxy ready.
func TestClusterFaults(t *testing.T) {
	for name, c := range map[string]struct {
		faults       *ClusterFaults
		warning      string
		inReadyzText bool
		metrics      []string
	}{
		"no cluster": {},
		"no fault":   {faults: &ClusterFaults{}, metrics: []string{"lsnproxy_cluster_disk_failed[] 0"}},
		"disk":       {&ClusterFaults{Disk: "no space left"}, "no space left", true, []string{"lsnproxy_cluster_disk_failed[] 1"}},
		"link": {
			&ClusterFaults{Links: []BlockedLink{{"p2", "UDP", "UDP to p2 is blocked"}}}, "UDP to p2 is blocked", false,
			[]string{"lsnproxy_cluster_disk_failed[] 0", "lsnproxy_cluster_link_blocked[p2 UDP] 1"},
		},
	} {
		s := &Snapshot{Nodes: []Node{{Address: "n1:5432", Role: "leader", State: "usable", Leader: true}}, ClusterFaults: c.faults}
		f := &healthReportInputs{Snapshot: s, status: &Status{}}
		h := f.computeHealth()
		if c.warning == "" && h.Verdict.State != verdictGood ||
			c.warning != "" && (h.Verdict.State != verdictWarning || len(h.Concerns) != 1 || h.Concerns[0].Why != c.warning) {
			t.Errorf("%s: %+v", name, h)
		}
		if text, ready := f.checkReadiness(true, true); !ready || strings.Contains(text, "no space left") != c.inReadyzText {
			t.Errorf("%s: ready is %v: %s", name, ready, text)
		}
		var got []string
		for _, m := range clusterFaultMetrics {
			m.collectValues(s, func(v float64, labels ...string) { got = append(got, fmt.Sprintf("%s%v %v", m.name, labels, v)) })
		}
		if !slices.Equal(got, c.metrics) {
			t.Errorf("%s: metrics %q", name, got)
		}
	}
}
