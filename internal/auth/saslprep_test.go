package auth

import "testing"

func TestSASLprep(t *testing.T) {
	for _, c := range []struct{ password, want string }{
		// The examples of RFC 4013. A password that the RFC rejects stays unchanged.
		{"I\u00adX", "IX"},
		{"user", "user"},
		{"USER", "USER"},
		{"\u00aa", "a"},
		{"\u2168", "IX"},
		{"\u0007", "\u0007"},
		{"\u06271", "\u06271"},

		{"", ""},
		{"\u00ad", "\u00ad"}, // mapping would leave an empty password
		{"a\u00a0b\u3000c", "a b c"},
		{"u\u0308", "ü"},
		{"\u0627\u0628\ufb50", "\u0627\u0628\u0671"},
		{"\u0627a\u0628", "\u0627a\u0628"},
		{"\u2168\U0001f600", "\u2168\U0001f600"}, // the emoji is unassigned in Unicode 3.2
		{"\xff\u2168", "\xff\u2168"},
		{"\u2168\u0007", "\u2168\u0007"},
	} {
		if got := saslprep(c.password); got != c.want {
			t.Errorf("%+q: %+q, want %+q", c.password, got, c.want)
		}
	}
}
