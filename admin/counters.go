package admin

import "github.com/prometheus/client_golang/prometheus"

// counterCollector collects the counters that a package describes by itself (Source.Counters). Which there
// are is known only when they are asked for, so nothing is described before.
type counterCollector func(tell func(name, help string, value uint64))

// Describe is part of prometheus.Collector.
func (counterCollector) Describe(chan<- *prometheus.Desc) {}

// Collect is part of prometheus.Collector.
func (c counterCollector) Collect(out chan<- prometheus.Metric) {
	c(func(name, help string, value uint64) {
		m := newCounter(name, help, nil, nil)
		out <- prometheus.MustNewConstMetric(m.desc, m.kind, float64(value))
	})
}
