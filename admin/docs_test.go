package admin

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/lsnproxy/lsnproxy/session"
)

const metricsPage = "../docs/metrics.md"

// TestMetricsPage checks that docs/metrics.md matches the metric definitions. With -rewrite it
// regenerates the file.
func TestMetricsPage(t *testing.T) {
	var page strings.Builder
	page.WriteString(`# Metrics

The proxy exports Prometheus metrics at ` + "`GET /metrics`" + ` on its HTTP address. In addition to the metrics below, it exports the standard
metrics of the Go runtime (` + "`go_*`" + `) and of the process (` + "`process_*`" + `).

- ` + "`configs/prometheus`" + ` has an example scrape configuration and alert rules. The [runbook](troubleshooting.md) explains each alert.
- ` + "`configs/grafana/lsnproxy.json`" + ` is a Grafana dashboard.

A node is one PostgreSQL server. The leader is the primary, and a follower is a standby (read replica). The ` + "`role`" + ` label is the
node's role, such as ` + "`leader`" + ` or ` + "`follower`" + `, and not a database role.

Counters start at 0 when the process starts, so query them with ` + "`rate()`" + `. Times are in seconds and sizes in bytes. A node's value is omitted
while it is unknown, except for a follower's lag, which is then ` + "`+Inf`" + `. Compute percentiles from the histograms, for example the p99 latency:

    histogram_quantile(0.99, sum by (le, database) (rate(lsnproxy_statement_seconds_bucket[5m])))
`)
	for i, c := range metricGroups {
		fmt.Fprintf(&page, "\n## %s\n\n| metric | type | labels | description |\n|---|---|---|---|\n", c.title)
		for _, m := range c.metrics {
			kind := map[prometheus.ValueType]string{prometheus.GaugeValue: "gauge", prometheus.CounterValue: "counter"}[m.kind]
			if m.collectHistograms != nil {
				kind = "histogram"
			}
			fmt.Fprintf(&page, "| `%s` | %s | %s | %s |\n", m.name, kind, strings.Join(m.labels, ", "), m.help)
		}
		if i == 0 {
			new(session.Server).Counters(func(name, help string, _ uint64) {
				fmt.Fprintf(&page, "| `lsnproxy_%s` | counter | | %s |\n", name, help)
			})
		}
	}
	fmt.Fprintf(&page, "\n## Version\n\n`lsnproxy_build_info` is always 1. Its labels `version` and `goversion` give the versions of lsnproxy and Go.\n")
	if *rewrite {
		if err := os.WriteFile(metricsPage, []byte(page.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	have, err := os.ReadFile(metricsPage)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(have), page.String()); diff != "" {
		t.Errorf("docs/metrics.md is out of date; run go test ./admin -run TestMetricsPage -rewrite (-got +want):\n%s", diff)
	}
}

// TestHelpStandsAlone checks that no help text begins by referring to the previous metric, because
// Prometheus and Grafana show each text alone.
func TestHelpStandsAlone(t *testing.T) {
	for _, m := range allMetrics {
		for _, word := range []string{"Such ", "Those ", "Likewise", "The same", "They "} {
			if strings.HasPrefix(m.help, word) {
				t.Errorf("%s: %s", m.name, m.help)
			}
		}
	}
}
