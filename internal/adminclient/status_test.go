package adminclient

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/lsnproxy/lsnproxy/admin"
)

// TestStatusText checks that a blocked forecast and warnings are printed with their suggested
// action, and that the failover line mentions warnings.
func TestStatusText(t *testing.T) {
	s := admin.Status{Version: "v1", Nodes: []admin.NodeStatus{{Address: "n1:1", Role: "leader", State: "usable", Leader: true, Timeline: 2, Position: "0/1"}}}
	s.Failover = &admin.FailoverState{
		Coordinates: true, Phase: "steady", Forecast: &admin.Forecast{Blocked: true, Why: "nobody follows", Remedy: "start n2:1"},
		Concerns: []admin.Concern{{Node: "n2:1", Why: "it led timeline 1", Remedy: "lsnproxy rejoin"}},
	}
	want := `standalone proxy, version v1

NODE  ROLE      STATE   TIMELINE  LSN  LAG  DETAIL
n1:1  leader *  usable  2         0/1       

failover: steady, with warnings
if the leader failed now: BLOCKED  nobody follows
  hint: start n2:1
warning: n2:1  it led timeline 1
  hint: lsnproxy rejoin
`
	shows := func() {
		t.Helper()
		var b strings.Builder
		if err := printStatus(&b, &s); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want, b.String()); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	}
	shows()
	s.Failover.Forecast, s.Failover.Concerns = &admin.Forecast{Leader: "n2:1"}, nil
	want = want[:strings.Index(want, "failover:")] + "failover: steady\nif the leader failed now: n2:1 is next to be promoted\n"
	shows()
}
