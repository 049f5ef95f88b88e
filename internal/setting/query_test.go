package setting

import (
	"strings"
	"testing"
	"unsafe"
)

// Sessions and connections store the name. As a part of the result, it would keep up to 3 MB in memory.
func TestParsedNameIsCopied(t *testing.T) {
	field := strings.Clone("app.k=31")
	if name, _, _ := ParseValueField(field); name != "app.k" || unsafe.StringData(name) == unsafe.StringData(field) {
		t.Errorf("%q is not a copy of the name", name)
	}
}
