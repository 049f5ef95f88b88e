package bounded

import "testing"

func TestBoundedCache(t *testing.T) {
	var c Cache[int, int]
	for i := range 100 {
		c.Put(0, i, MaxBytes/4)
	}
	for i := 1; i < 4; i++ {
		c.Put(i, i, MaxBytes/4)
	}
	if len(c.entries) != 4 || c.entries[0] != 99 {
		t.Errorf("a full cache has %v", c.entries)
	}
	if c.Put(4, 4, 1); len(c.entries) != 1 || c.entries[4] != 4 {
		t.Errorf("after one more entry it has %v", c.entries)
	}
}
