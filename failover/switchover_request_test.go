package failover

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/election"
)

func TestSwitchoverOutcome(t *testing.T) {
	for _, c := range []struct {
		leader   string
		timeline uint32
		want     string
	}{
		{"n2", 2, "<nil>"},
		{"n3", 2, "n3 has become the leader instead of n2"},
		{"n1", 1, "n1 is still the leader"},
		{"n1", 2, "n1 has stopped and was promoted again"},
	} {
		reply := make(chan error, 1)
		r := &Runner{switchover: &switchoverRequest{requested: "n2", leader: "n1", timeline: 1, reply: reply}}
		var d Decree
		d.Epoch, d.Leader, d.Timeline = 1, c.leader, c.timeline
		r.checkSwitchoverOutcome(&election.State{Coordinates: true}, &Input{Decree: d})
		if got := fmt.Sprint(<-reply); !strings.HasPrefix(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
