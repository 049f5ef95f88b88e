package prepared

import "testing"

func TestBoundNames(t *testing.T) {
	n := new(NameCache)
	bound := [][]byte{[]byte("P0_1"), []byte("P0_2"), nil}
	of := func() {
		for _, name := range bound {
			if got := n.Intern(name); got != string(name) {
				t.Errorf("%q for %q", got, name)
			}
		}
	}
	if each := testing.AllocsPerRun(10, of); each != 0 {
		t.Errorf("%v allocations", each)
	}
	bound[0] = []byte("Q0_1") // uses the same cache slot as P0_1
	of()
}
