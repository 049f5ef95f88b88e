package pgbouncer

import "testing"

func TestCheckUserlist(t *testing.T) {
	for text, readsAll := range map[string]bool{
		"; x\r\n \"a\" \"b\" rest\r\n# last\n": true,
		"# x\n\"a\" \"b\"\n":                   false,
		"\ufeff\"a\" \"b\"\n":                  false,
		"; x\r\"a\" \"b\"\r":                   false,
		"a b\n":                                false,
	} {
		if err := CheckUserlist([]byte(text)); (err == nil) != readsAll {
			t.Errorf("%q: %v", text, err)
		}
	}
}
