package variable

import (
	"reflect"
	"testing"
)

func TestHints(t *testing.T) {
	for _, c := range []struct {
		text string
		want []Assignment
	}{
		{"select 1", nil},
		{"select 'lsnproxy: consistency=strong'", nil},
		{"select lsnproxy_x /* a comment */", nil},
		{"/* lsnproxy: consistency=eventual */ select 1", []Assignment{{"consistency", "eventual"}}},
		{"  /*lsnproxy:Consistency=bounded,staleness=500ms, 16MB , wait=0*/select 1", []Assignment{{"consistency", "bounded"}, {"staleness", "500ms,16MB"}, {"wait", "0"}}},
		{"select 1 /* lsnproxy: wait='50ms' */;\n", []Assignment{{"wait", "50ms"}}},
		{
			"select 1 /*action='a%2Cb',lsnproxy_consistency='strong',lsnproxy_staleness='1s%2C%201MB'*/",
			[]Assignment{{"consistency", "strong"}, {"staleness", "1s, 1MB"}},
		},
		{"/* nothing */ select 1 /* lsnproxy: fallback=error */", []Assignment{{"fallback", "error"}}},
		{"-- from the application\n/* app:web */ /* lsnproxy: token=x */ select 1", []Assignment{{"token", "x"}}},
		{"/* lsnproxy: wait=0 */ select 1 /*lsnproxy_token='x'*/ /* app:web */ -- end", []Assignment{{"wait", "0"}, {"token", "x"}}},
	} {
		h := ParseHint([]byte(c.text))
		if h == nil {
			h = &Hint{}
		}
		if h.Err != nil || !reflect.DeepEqual(h.Variables, c.want) {
			t.Errorf("%q: %q, %v; want %q", c.text, h.Variables, h.Err, c.want)
		}
	}
	for _, text := range []string{"/* lsnproxy: consistency */ select 1", "select 1 /*lsnproxy_wait='%zz'*/", "/* lsnproxy: */ select 1", "/* lsnproxy: wait */ select 1 /*lsnproxy_wait='0'*/"} {
		if h := ParseHint([]byte(text)); h == nil || h.Err == nil {
			t.Errorf("%q: %+v", text, h)
		}
	}
	plain := []byte("select abalance from pgbench_accounts where aid = 12345;")
	if n := testing.AllocsPerRun(100, func() { ParseHint(plain) }); n != 0 {
		t.Errorf("%v allocations for a statement without a hint", n)
	}
}

func FuzzHint(f *testing.F) {
	f.Add("/* lsnproxy: consistency=eventual, wait=50ms */ select 1")
	f.Add("select 1 /*lsnproxy_consistency='strong'*/")
	f.Fuzz(func(t *testing.T, text string) {
		ParseHint([]byte(text))
	})
}
