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

What ` + "`GET /metrics`" + ` tells, at the HTTP address. ` + "`configs/prometheus`" + ` has a scrape example and alerts, which the [runbook](runbook.md)
explains; ` + "`configs/grafana/lsnproxy.json`" + ` is a dashboard. Beside these there are Go's own (` + "`go_*`" + `) and the process's (` + "`process_*`" + `).

Counters grow from the start of the process: use ` + "`rate()`" + `. Times are in seconds, sizes in bytes. What is not known of a server is left out, but
for its lag, which is ` + "`+Inf`" + ` then. Percentiles come from histograms:

    histogram_quantile(0.99, sum by (le, database) (rate(lsnproxy_statement_seconds_bucket[5m])))
`)
	for i, c := range metricGroups {
		fmt.Fprintf(&page, "\n## %s\n\n| metric | type | labels | |\n|---|---|---|---|\n", c.title)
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
	fmt.Fprintf(&page, "\n`lsnproxy_build_info` is always 1; its labels tell the version.\n")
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
		t.Errorf("docs/metrics.md is old: go test ./admin -run TestMetricsPage -rewrite (-there +wanted):\n%s", diff)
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
