package querystats

import (
	"math/bits"
	"time"
)

// histogram counts durations in four buckets per power of two, from 16 µs to about half an hour.
type histogram struct {
	buckets [112]uint64
	longest time.Duration
}

// unitShift makes the width of the smallest buckets 4096 ns.
const unitShift = 12

func (h *histogram) observe(took time.Duration) {
	units := uint64(max(took, 0)) >> unitShift
	shift := max(bits.Len64(units)-3, 0)
	h.buckets[min(4*shift+int(units>>shift), len(h.buckets)-1)]++
	h.longest = max(h.longest, took)
}

func (h *histogram) add(o *histogram) {
	for i, n := range o.buckets {
		h.buckets[i] += n
	}
	h.longest = max(h.longest, o.longest)
}

// p99 estimates the 99th percentile, given the total number of observations. It returns the upper
// bound of the bucket that contains the percentile, but at most the longest observed duration.
func (h *histogram) p99(count uint64) time.Duration {
	remaining := count - count/100
	for i, n := range h.buckets[:len(h.buckets)-1] {
		if n >= remaining {
			shift := max(i/4-1, 0)
			return min(time.Duration(i-4*shift+1)<<(shift+unitShift), h.longest)
		}
		remaining -= n
	}
	return h.longest
}
