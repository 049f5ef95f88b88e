package auth

import (
	"crypto/md5"
	"encoding/hex"
	"errors"
	"strings"
	"testing"
)

const (
	// The SCRAM verifier of the password "pencil" with the salt of RFC 7677.
	pencilVerifier = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
)

func TestVerifiers(t *testing.T) {
	digits := func(text string) string { sum := md5.Sum([]byte(text)); return hex.EncodeToString(sum[:]) }
	for _, c := range []struct {
		text   string
		method Method
	}{
		{pencilVerifier, SCRAM},
		{"md5" + digits("pencilapp"), MD5},
		{"pencil", Password},
	} {
		v := mustParseVerifier(t, c.text)
		if v.Method() != c.method {
			t.Errorf("%s is %q", c.text, v.Method())
		}
		if !v.CheckPassword("app", "pencil") || v.CheckPassword("app", "pencil ") || v.CheckPassword("app", "") {
			t.Errorf("%s: CheckPassword gives a wrong result", c.method)
		}
		salt := [4]byte{1, 2, 3, 4}
		response := "md5" + digits(digits("pencilapp")+string(salt[:]))
		if got := v.CheckMD5("app", response, salt); got != (c.method != SCRAM) {
			t.Errorf("%s takes the md5 response: %v", c.method, got)
		}
		if v.CheckMD5("app", response, [4]byte{}) || v.CheckMD5("app", "", salt) {
			t.Errorf("%s takes a wrong md5 response", c.method)
		}
	}
}

func TestNoVerifier(t *testing.T) {
	none := mustParseVerifier(t, "")
	if none.Method() != "" || none.CheckPassword("app", "") || none.CheckMD5("app", "", [4]byte{}) {
		t.Error("a role without a password can log in")
	}
	if _, err := runExchange(newPasswordSecret(" "), NewServer(none, false, nil), nil, noTampering); !errors.Is(err, ErrInvalidProof) {
		t.Errorf("by SCRAM: %v", err)
	}
	for _, text := range []string{
		"SCRAM-SHA-256$", "SCRAM-SHA-256$4096", strings.Replace(pencilVerifier, "4096", "0", 1), strings.Replace(pencilVerifier, "4096", "x", 1),
		pencilVerifier[:len(pencilVerifier)-4], pencilVerifier + "=", strings.Replace(pencilVerifier, "W22Z", "W2\nZ", 1),
	} {
		if _, err := ParseVerifier(text); err == nil || strings.Contains(err.Error(), "4096") {
			t.Errorf("%q: %v", text, err)
		}
	}
	for _, text := range []string{"md5", "md5ABC", "md5" + strings.Repeat("A", 32), "scram-sha-256"} {
		if v := mustParseVerifier(t, text); v.Method() != Password {
			t.Errorf("%q is %q", text, v.Method())
		}
	}
}

// TestMockVerifier checks that a mock verifier's challenge is stable and looks like a real one, so
// that it does not reveal whether a role exists.
func TestMockVerifier(t *testing.T) {
	challenge := func(v Verifier) string {
		text, err := NewServer(v, false, nil).First(mechanismPlain, []byte("n,,n=,r=x"))
		if err != nil {
			t.Fatal(err)
		}
		_, rest, _ := strings.Cut(string(text), ",")
		return rest
	}
	secret := []byte("of all proxies")
	v := MockVerifier(secret, "app", 0)
	if v.Method() != SCRAM || challenge(v) != challenge(MockVerifier(secret, "app", 4096)) {
		t.Error("the salt changes")
	}
	if len(challenge(v)) != len(challenge(mustParseVerifier(t, pencilVerifier))) {
		t.Errorf("%s has another form than a real one", challenge(v))
	}
	if challenge(v) == challenge(MockVerifier(secret, "app2", 0)) || challenge(v) == challenge(MockVerifier([]byte("another"), "app", 0)) {
		t.Error("another role, or secret, has the same salt")
	}

	// A mock verifier rejects even a proof that matches its keys.
	v.state().scram = mustParseVerifier(t, pencilVerifier).state().scram
	if _, err := runExchange(newPasswordSecret("pencil"), NewServer(v, false, nil), nil, noTampering); !errors.Is(err, ErrInvalidProof) {
		t.Errorf("by SCRAM: %v", err)
	}
	if v.CheckPassword("app", "pencil") {
		t.Error("a password satisfies it")
	}
}
