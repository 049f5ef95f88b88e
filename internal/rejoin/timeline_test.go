package rejoin

import "testing"

func TestLacksBranchSegment(t *testing.T) {
	const size, second = 1 << 24, "000000020000000000000005"
	for _, c := range []struct {
		secondEnd, file string
		needed          uint64
		want            bool
	}{
		{"0/5000200", second + ".partial", 5, true},
		{"0/5000200", second + ".partial", 4, true},
		{"0/5000200", second + ".partial", 3, false},
		{"0/5000200", second + ".partial", 6, false},
		{"0/5000200", second, 5, false},
		{"0/6000200", second, 5, false},
	} {
		h := mustValue(parseHistory(3, "1\t0/5000100\tx\n2\t"+c.secondEnd+"\tx\n"))
		if h.lacksBranchSegment([]string{c.file}, c.needed, size) != c.want {
			t.Errorf("%+v", c)
		}
	}
}
