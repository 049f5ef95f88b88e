package admin

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
)

// TestCounters checks that the counters of Source.Counters are exported as metrics.
func TestCounters(t *testing.T) {
	registry := NewRegistry(Source{
		Snapshot: func() Snapshot { return Snapshot{} },
		Counters: func(tell func(name, help string, value uint64)) {
			tell("apples_total", "Apples that were eaten.", 7)
			tell("pears_total", "Pears.", 0)
		},
	}, "v1")
	err := testutil.GatherAndCompare(registry, strings.NewReader(`
# HELP lsnproxy_apples_total Apples that were eaten.
# TYPE lsnproxy_apples_total counter
lsnproxy_apples_total 7
# HELP lsnproxy_pears_total Pears.
# TYPE lsnproxy_pears_total counter
lsnproxy_pears_total 0
`), "lsnproxy_apples_total", "lsnproxy_pears_total")
	if err != nil {
		t.Error(err)
	}
}
