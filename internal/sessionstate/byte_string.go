package sessionstate

import "fmt"

// byteString is a string of arbitrary bytes. JSON strings must be valid Unicode, so each byte is
// encoded as the code point with the same value.
type byteString struct{ raw string }

// MarshalText implements encoding.TextMarshaler.
func (t byteString) MarshalText() ([]byte, error) {
	b := make([]byte, 0, len(t.raw))
	for i := range len(t.raw) {
		b = append(b, string(rune(t.raw[i]))...)
	}
	return b, nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (t *byteString) UnmarshalText(coded []byte) error {
	b := make([]byte, 0, len(coded))
	for _, r := range string(coded) {
		if r > 0xff {
			return fmt.Errorf("character %q does not encode a byte", r)
		}
		b = append(b, byte(r))
	}
	t.raw = string(b)
	return nil
}

func toByteStringMap(m map[string]string) map[byteString]byteString {
	if m == nil {
		return nil
	}
	all := make(map[byteString]byteString, len(m))
	for name, value := range m {
		all[byteString{name}] = byteString{value}
	}
	return all
}

func fromByteStringMap(m map[byteString]byteString) map[string]string {
	if m == nil {
		return nil
	}
	all := make(map[string]string, len(m))
	for name, value := range m {
		all[name.raw] = value.raw
	}
	return all
}

func toOptionalByteString(s *string) *byteString {
	if s == nil {
		return nil
	}
	return &byteString{*s}
}

func fromOptionalByteString(s *byteString) *string {
	if s == nil {
		return nil
	}
	return &s.raw
}
