package adminclient

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

func TestPrintHealth(t *testing.T) {
	var out strings.Builder
	err := printStatus(&out, &admin.Status{
		Cluster: &admin.Cluster{Lease: admin.Lease{Epoch: 1, Seconds: time.Duration(math.MaxInt64 / 2).Seconds()}},
		Health: &admin.Health{
			Verdict: admin.Verdict{State: "bad", Title: "A connection pool is exhausted", Why: "Held by user \x1b[2J."},
			Holders: []admin.Holder{{ID: 7, User: "\x1b[2J", Application: "report", State: "in transaction", Seconds: 1.1}},
		},
	})
	if err != nil || strings.Contains(out.String(), "\x1b") {
		t.Errorf("%v: %q", err, out.String())
	}
	for _, want := range []string{"health: BLOCKED. A connection pool is exhausted\n", " report ", " 1.1s ", "does not expire, epoch 1"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in:\n%s", want, out.String())
		}
	}
}
