package bench

import "slices"

// Spread summarizes repeated measurements.
type Spread struct{ Median, Min, Max float64 }

// newSpread returns the median and range of values, which must not be empty.
func newSpread(values []float64) Spread {
	v := slices.Sorted(slices.Values(values))
	n := len(v)
	return Spread{Median: (v[(n-1)/2] + v[n/2]) / 2, Min: v[0], Max: v[n-1]}
}

// ratiosByRound divides a by b for each round. Only runs of the same round are close enough in time for
// the machine's speed to be comparable.
func ratiosByRound(a, b map[int]float64) []float64 {
	var r []float64
	for round, v := range a {
		if w, measured := b[round]; measured && w != 0 {
			r = append(r, v/w)
		}
	}
	return r
}
