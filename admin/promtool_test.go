//go:build promtool

package admin

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestPromtool checks the scrape configuration, the alert rules and the dashboard's expressions
// with promtool. Run it with make alerts.
func TestPromtool(t *testing.T) {
	var rules strings.Builder
	rules.WriteString("groups:\n  - name: dashboard\n    rules:\n")
	for i, expr := range dashboardExpressions(t) {
		if strings.HasPrefix(expr, "label_values(") { // a Grafana function, not PromQL
			continue
		}
		expr = strings.NewReplacer("$__rate_interval", "5m", "$job", "lsnproxy", "$proxy", ".*").Replace(expr)
		fmt.Fprintf(&rules, "      - record: dashboard:expression:%d\n        expr: %q\n", i, expr)
	}
	dashboard := filepath.Join(t.TempDir(), "dashboard.yaml")
	if err := os.WriteFile(dashboard, []byte(rules.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"check", "config", "../configs/prometheus/prometheus.yaml"},
		{"check", "rules", alertsFile, dashboard},
		{"test", "rules", alertsTest},
	} {
		out, err := exec.Command("promtool", args...).CombinedOutput()
		t.Logf("promtool %s\n%s", strings.Join(args, " "), out)
		if err != nil {
			t.Error(err)
		}
	}
}
