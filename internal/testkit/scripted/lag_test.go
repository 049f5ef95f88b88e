package scripted_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
)

func (p *proxy) setApplyDelay(d time.Duration) {
	for _, n := range p.cluster.Nodes[1:] {
		n.SetApplyDelay(d)
	}
}

// TestReadWaitsForFollower checks that a read after a write runs on a follower soon after that has replayed
// the write, or on the leader when its wait ends. The control is a level that does not wait.
func TestReadWaitsForFollower(t *testing.T) {
	const samplingGap = 10 * time.Millisecond // the longest, during a wait
	for _, x := range []struct {
		level       string
		lag         time.Duration
		want        string
		onLeader    bool
		least, late time.Duration
	}{
		{"auto", time.Second, "DataRow 1", true, placement.ShortWait, 0},
		{"session", time.Second, "DataRow 1", true, readWait, 0},
		{"session", readWait / 2, "DataRow 1", false, readWait/2 - moment, samplingGap},
		{"eventual", time.Second, "DataRow 0", false, 0, 0},
	} {
		t.Run(fmt.Sprint(x.level, " with a lag of ", x.lag), func(t *testing.T) {
			withProxy(t, nil, func(t *testing.T, p *proxy) {
				c := p.connect("lsnproxy.consistency=" + x.level)
				p.setApplyDelay(x.lag)
				c.run(read, write)
				c.query(read).expect(x.want).after(x.least, x.late)
				if n := c.node(); (n == p.leader) != x.onLeader {
					t.Errorf("served by %s", n.Addr())
				}
			})
		})
	}
}

// TestBoundedBySize checks that a staleness bound in bytes is measured at the read's arrival, not
// at the leader's last sample. The control is a wide bound.
func TestBoundedBySize(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		direct := connect(t, p.cluster, p.leader.Addr()) // the proxy does not see these commits
		wide, narrow := p.connect("lsnproxy.consistency=bounded", "lsnproxy.staleness=1GB"), p.connect("lsnproxy.consistency=bounded", "lsnproxy.staleness=1B")
		for _, c := range []*client{wide, narrow} {
			if c.run(read); c.node() == p.leader {
				t.Error("without lag, the leader serves the read")
			}
		}
		p.setApplyDelay(time.Hour)
		for i := 1; i <= 20; i++ {
			direct.run(write)
			narrow.query(read).expect(fmt.Sprintf("DataRow %d;", i))
			wide.query(read).expect("DataRow 0;")
		}
	})
}
