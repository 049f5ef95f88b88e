package adminclient

import (
	"fmt"
	"io"
	"reflect"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Clients choose some of the text that the commands print, such as the names of databases. They must
// not be able to send commands to the operator's terminal, or to forge lines.

// escapeControls quotes text that contains control characters or is not valid UTF-8.
func escapeControls(text string) string {
	if strings.ContainsFunc(text, unicode.IsControl) || !utf8.ValidString(text) {
		return strconv.Quote(text)
	}
	return text
}

// escapeStrings applies escapeControls to every string in v, which was decoded from JSON.
func escapeStrings(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if v.CanSet() {
			v.SetString(escapeControls(v.String()))
		}
	case reflect.Pointer:
		escapeStrings(v.Elem())
	case reflect.Slice:
		for i := range v.Len() {
			escapeStrings(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				escapeStrings(v.Field(i))
			}
		}
	case reflect.Map:
		for _, key := range v.MapKeys() {
			newKey, value := reflect.New(key.Type()).Elem(), reflect.New(v.Type().Elem()).Elem()
			newKey.Set(key)
			value.Set(v.MapIndex(key))
			escapeStrings(newKey)
			escapeStrings(value)
			v.SetMapIndex(key, reflect.Value{})
			v.SetMapIndex(newKey, value)
		}
	}
}

// EscapeText replaces the control characters in text, except line breaks and tabs, with \u escapes.
// JSON keeps its meaning.
func EscapeText(text string) string {
	var b strings.Builder
	for _, r := range text { // an invalid byte becomes U+FFFD
		if unicode.IsControl(r) && r != '\n' && r != '\t' {
			fmt.Fprintf(&b, `\u%04x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// Terminal is a writer that applies EscapeText. Each write must consist of whole characters.
type Terminal struct{ To io.Writer }

func (t Terminal) Write(p []byte) (int, error) {
	if _, err := io.WriteString(t.To, EscapeText(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}
