package admin

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const (
	alertsFile    = "../configs/prometheus/alerts.yaml"
	alertsTest    = "../configs/prometheus/alerts_test.yaml"
	dashboardFile = "../configs/grafana/lsnproxy.json"
	runbookFile   = "../docs/troubleshooting.md"
)

func readFile(t *testing.T, file string) string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// dashboardExpressions returns the PromQL expressions of the Grafana dashboard.
func dashboardExpressions(t *testing.T) (all []string) {
	t.Helper()
	var dashboard any
	if err := json.Unmarshal([]byte(readFile(t, dashboardFile)), &dashboard); err != nil {
		t.Fatal(err)
	}
	var walk func(any)
	walk = func(v any) {
		switch v := v.(type) {
		case []any:
			for _, x := range v {
				walk(x)
			}
		case map[string]any:
			for key, x := range v {
				if expr, ok := x.(string); ok && (key == "expr" || key == "query" && strings.Contains(expr, "lsnproxy_")) {
					all = append(all, expr)
				}
				walk(x)
			}
		}
	}
	walk(dashboard)
	return all
}

// TestNamesInConfigs checks that the alerts, their tests and the dashboard use only metrics and
// labels that exist. Otherwise renaming a metric would silently disable an alert.
func TestNamesInConfigs(t *testing.T) {
	known := map[string][]string{"lsnproxy_build_info": {"version", "goversion"}}
	for _, m := range allMetrics {
		known[m.name] = m.labels
		if m.collectHistograms != nil {
			for _, part := range []string{"_bucket", "_sum", "_count"} {
				known[m.name+part] = append([]string{"le"}, m.labels...)
			}
		}
	}
	texts := append(dashboardExpressions(t), readFile(t, alertsFile), readFile(t, alertsTest))
	if len(texts) < 20 {
		t.Fatalf("only %d texts were found", len(texts))
	}
	series := regexp.MustCompile(`(lsnproxy_\w+)(?:\{([^}]*)\})?`)
	label := regexp.MustCompile(`(\w+)\s*(?:=~|!~|!=|=)\s*"`)
	for _, text := range texts {
		for _, use := range series.FindAllStringSubmatch(text, -1) {
			labels, ok := known[use[1]]
			if !ok {
				t.Errorf("there is no metric %s", use[1])
			}
			for _, l := range label.FindAllStringSubmatch(use[2], -1) {
				if !slices.Contains(append([]string{"job", "instance"}, labels...), l[1]) {
					t.Errorf("%s has no label %s", use[1], l[1])
				}
			}
		}
	}
}

// TestRunbook checks that each alert has a section in the runbook, a link to that section, and
// tests.
func TestRunbook(t *testing.T) {
	alerts, tests, runbook := readFile(t, alertsFile), readFile(t, alertsTest), readFile(t, runbookFile)
	names := regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(alerts, -1)
	if len(names) < 10 {
		t.Fatalf("only %d alerts were found", len(names))
	}
	for _, name := range names {
		if !strings.Contains(runbook, "\n### "+name[1]+"\n") {
			t.Errorf("docs/troubleshooting.md has no section for %s", name[1])
		}
		if !strings.Contains(alerts, "runbook: docs/troubleshooting.md#"+strings.ToLower(name[1])+"\n") {
			t.Errorf("%s does not link to its runbook section", name[1])
		}
		if strings.Count(tests, "alertname: "+name[1]) < 2 {
			t.Errorf("%s needs one test in which it fires and one in which it does not", name[1])
		}
	}
}
