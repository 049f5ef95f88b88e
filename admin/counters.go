package admin

import "github.com/prometheus/client_golang/prometheus"

// counterCollector is a prometheus.Collector for Source.Counters. The set of counters is known only
// at collection time, so it describes no metrics in advance.
type counterCollector func(tell func(name, help string, value uint64))

// Describe implements prometheus.Collector.
func (counterCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c counterCollector) Collect(out chan<- prometheus.Metric) {
	c(func(name, help string, value uint64) {
		m := newCounter(name, help, nil, nil)
		out <- prometheus.MustNewConstMetric(m.desc, m.kind, float64(value))
	})
}
