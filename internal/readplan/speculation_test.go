package readplan

import "testing"

// TestSpeculationBudget checks that speculation continues while most attempts succeed, even with bursts of
// failures. Otherwise it becomes rare until attempts succeed again.
func TestSpeculationBudget(t *testing.T) {
	var l SpeculationBudget
	made := func(reads int, right func(i int) bool) (n int) {
		for i := range reads {
			if l.allow() {
				l.record(right(i))
				n++
			}
		}
		return n
	}
	if n := made(10_000, func(i int) bool { return i%100 >= 16 }); n != 10_000 {
		t.Errorf("%d guesses of 10,000 where 16 in 100 are wrong", n)
	}
	if n := made(10_000, func(int) bool { return false }); n > 400 || n < 100 {
		t.Errorf("%d guesses of 10,000 where all are wrong", n)
	}
	if n := made(10_000, func(int) bool { return true }); n < 9_900 {
		t.Errorf("%d guesses of 10,000 where all are right again", n)
	}
}
