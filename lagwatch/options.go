package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// currentOptions returns the options as they are now.
func (w *Watcher) currentOptions() *Options { return w.options.Load() }

// SetOptions has the watcher go on as o says: the login from the next connection on, all else at
// once. Newest, Newer and Log stay what they are.
func (w *Watcher) SetOptions(o Options) {
	was := w.currentOptions()
	o.Newest, o.Newer, o.Log = was.Newest, was.Newer, was.Log
	o = o.withDefaults()
	w.options.Store(&o)
	w.publish(func(b *viewBuilder, v *topology.View) {
		b.limits, b.flushHistory.markInterval, b.leaderHistory.markInterval = o.lagLimits(), o.markInterval(), o.markInterval()
		b.shares = o.readShares(v)
	})
}

// markInterval is the least time between two marks of a trail.
func (o *Options) markInterval() time.Duration {
	if o.MaxLag > 0 {
		return o.MaxLag / 64 // so that the trail spans four times the limit
	}
	return o.Interval
}

func (o *Options) lagLimits() lagLimits {
	return lagLimits{
		bytes: o.MaxLagBytes, time: o.MaxLag,
		stablePeriod: 2 * o.Interval, // three samples in a row at the slow pace
	}
}

func (o *Options) readShares(v *topology.View) readShares {
	s := readShares{weights: o.Weights, slowStart: o.SlowStart}
	if o.WeightOf != nil {
		s.weights = make([]uint, len(v.Nodes))
		for i := range v.Nodes {
			s.weights[i] = o.WeightOf(v.Nodes[i].Address)
		}
	}
	return s
}
