package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// currentOptions returns the options in effect. The caller must not modify them.
func (w *Watcher) currentOptions() *Options { return w.options.Load() }

// SetOptions replaces the options. Connection settings apply to new connections, and all other
// settings apply immediately. The fields Newest, Newer, Acknowledged and Log keep their old values.
func (w *Watcher) SetOptions(o Options) {
	was := w.currentOptions()
	o.Newest, o.Newer, o.Acknowledged, o.Log = was.Newest, was.Newer, was.Acknowledged, was.Log
	o = o.withDefaults()
	w.options.Store(&o)
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) {
		b.limits, b.flushHistory.markInterval, b.leaderHistory.markInterval = o.lagLimits(), o.lsnHistoryInterval(), o.lsnHistoryInterval()
		b.shares = o.loadBalancingSettings(v)
	})
}

// lsnHistoryInterval returns the minimum time between two (time, LSN) pairs in the recorded histories of
// the leader's LSNs.
func (o *Options) lsnHistoryInterval() time.Duration {
	if o.MaxLag > 0 {
		return o.MaxLag / 64 // so that a full LSN history (maxMarks entries) spans four times MaxLag
	}
	return o.Interval
}

func (o *Options) lagLimits() lagLimits {
	return lagLimits{
		bytes: o.MaxLagBytes, time: o.MaxLag,
		stablePeriod:  2 * o.Interval, // long enough for three consecutive periodic health checks
		leaderTimeout: o.Interval + o.Timeout,
	}
}

func (o *Options) loadBalancingSettings(v *topology.View) readShares {
	s := readShares{weights: o.Weights, slowStart: o.SlowStart}
	if o.WeightOf != nil {
		s.weights = make([]uint, len(v.Nodes))
		for i := range v.Nodes {
			s.weights[i] = o.WeightOf(v.Nodes[i].Address)
		}
	}
	return s
}
