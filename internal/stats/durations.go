package stats

import "time"

// WaitBounds are the inclusive upper bounds of the buckets of a [Durations] histogram.
var WaitBounds = [...]time.Duration{
	100 * time.Microsecond, 200 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2 * time.Millisecond, 5 * time.Millisecond,
	10 * time.Millisecond, 20 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2 * time.Second, 5 * time.Second, 10 * time.Second, 30 * time.Second, time.Minute,
}

// Durations is a histogram of durations.
type Durations struct {
	By    [len(WaitBounds) + 1]uint64 // count per bucket of WaitBounds, not cumulative; the last bucket is unbounded
	Total time.Duration
}

// Observe counts one duration.
func (d *Durations) Observe(took time.Duration) {
	i := 0
	for i < len(WaitBounds) && took > WaitBounds[i] {
		i++
	}
	d.By[i]++
	d.Total += took
}

func (d *Durations) add(o *Durations) {
	for i, n := range o.By {
		d.By[i] += n
	}
	d.Total += o.Total
}

func (d *Durations) subtract(o *Durations) {
	for i, n := range o.By {
		d.By[i] -= n
	}
	d.Total -= o.Total
}

// Count returns the total number of observations.
func (d *Durations) Count() (all uint64) {
	for _, n := range d.By {
		all += n
	}
	return all
}
