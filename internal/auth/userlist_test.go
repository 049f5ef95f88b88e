package auth

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/text/encoding/unicode"
)

const userlist = `; made by hand
"postgres" "md5d2c1e9a1b1c0a2e2ed1a8a7e3cbb0aab"
  "app"	"SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="  trailing "words"

# another comment
"o""clock" "say ""hi"""
"zoë" "ünïcode ; # \"
"nobody" ""
"app2", "first"
"app2" "last"
`

func TestUserlist(t *testing.T) {
	want := map[string]string{
		"postgres": "md5d2c1e9a1b1c0a2e2ed1a8a7e3cbb0aab",
		"app":      pencilVerifier,
		`o"clock`:  `say "hi"`,
		"zoë":      `ünïcode ; # \`,
		"nobody":   "",
		"app2":     "last",
	}
	inUTF16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(userlist)
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"as it is":          userlist,
		"with a mark":       "\ufeff" + userlist,
		"lines of Windows":  strings.ReplaceAll(userlist, "\n", "\r\n"),
		"lines of old Macs": strings.ReplaceAll(userlist, "\n", "\r"),
		"in UTF-16":         inUTF16,
		"without an end":    strings.TrimSuffix(userlist, "\n"),
	} {
		got, err := ParseUserlist([]byte(text))
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s:\n%s", name, diff)
		}
	}
}

func TestBrokenUserlist(t *testing.T) {
	for _, text := range []string{
		`app secret`, `"app"`, `"app" secret`, `"app" "secret`, `"app`, `'app' 'secret'`, `app "secret"`, `"a""b"`, `“app” “secret”`,
	} {
		_, err := ParseUserlist([]byte("\"first\" \"one\"\n" + text + "\n"))
		if err == nil || !strings.HasPrefix(err.Error(), "line 2: ") || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", text, err)
		}
	}
}
