package agent

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/failover"
)

func TestRecoveryInPlaceEndsWhenAnotherServerIsChosen(t *testing.T) {
	s := startSite(t, failover.Observe)
	a, err := newAgent(Options{Data: s.nodes[1].DataDir()})
	must(t, err)
	r := repairer{agent: a}
	r.situation.timeout = time.Minute
	must(t, removeStandbySignal(a.Data))
	for _, fence := range []string{"chosen", ""} {
		a.state.order.Fence = fence
		if leads, err := r.recoverInPlace(t.Context()); leads != (fence == "") || (err == nil) != leads {
			t.Fatalf("with the fence %q: leads is %v, the error is %v", fence, leads, err)
		}
	}
}
