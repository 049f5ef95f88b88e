package sqltext

import (
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/route"
)

// In Shift JIS the second byte of a character can be a backslash, which must not escape the quote after it.
func TestMaskFollowsClientEncoding(t *testing.T) {
	text := []byte("select E'\x95\\'; delete from t; --'")
	for encoding, want := range map[string]route.Reason{"SJIS": classOf("select 'x'; delete from t").Reason, "LATIN1": classOf("select 'x'").Reason} {
		syntax := DefaultSyntax
		syntax.ApplyParameter("client_encoding", encoding)
		masked, ok := syntax.Mask(text)
		if got := classOf(string(masked)).Reason; !ok || got != want {
			t.Errorf("%s: got %v, %t, want %v", encoding, got, ok, want)
		}
	}
}

func TestLongTextIsNoRead(t *testing.T) {
	read := classOf("select 1")
	if got := classOf("select 1" + strings.Repeat(" ", MaxLen)); got.Kind == read.Kind {
		t.Errorf("a text that was only scanned is a %s", got.Kind)
	}
}

func classOf(sql string) route.Class {
	class, _ := Identify([]byte(sql), true, nil)
	return class
}
