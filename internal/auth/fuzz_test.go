package auth

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
)

// FuzzServer checks that arbitrary messages from a client without the password always end in an
// *Error or ErrInvalidProof.
func FuzzServer(f *testing.F) {
	f.Add("SCRAM-SHA-256", []byte("n,,n=,r=x"), []byte("c=biws,r=NONCE,p=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="))
	f.Add("SCRAM-SHA-256-PLUS", []byte("p=tls-server-end-point,,n=,r=x"), []byte("c=,r=NONCE,p="))
	v := mustParseVerifier(f, pencilVerifier)
	f.Fuzz(func(t *testing.T, mechanism string, first, final []byte) {
		server := NewServer(v, true, testBinding)
		_, err := server.First(mechanism, first)
		if err == nil {
			// The fuzzer cannot guess the nonce, so it is substituted.
			_, _, err = server.Final([]byte(strings.ReplaceAll(string(final), "NONCE", server.nonce)))
		}
		if refusal := new(Error); !errors.As(err, &refusal) && !errors.Is(err, ErrInvalidProof) {
			t.Errorf("%v", err)
		}
	})
}

// FuzzClient checks that a Client accepts no messages from a server that does not know the
// verifier.
func FuzzClient(f *testing.F) {
	f.Add([]byte("r=NONCE,s=c2FsdA==,i=1"), []byte("v=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="))
	f.Add([]byte("r=NONCE,s=c2FsdA==,i=1,x=y"), []byte("e=other-error"))
	secret := NewSecret("app")
	keys, err := deriveKeys("pencil", []byte("salt"), 1)
	if err != nil {
		f.Fatal(err)
	}
	secret.LearnKeys(keys)
	f.Fuzz(func(t *testing.T, challenge, final []byte) {
		client, err := secret.SCRAM([]string{mechanismPlain}, false, nil)
		if err != nil {
			t.Fatal(err)
		}
		_, err = client.Next([]byte(strings.ReplaceAll(string(challenge), "NONCE", client.nonce+"theirs")))
		if err != nil && client.authMessage != "" {
			t.Errorf("a proof was computed despite the error: %v", err)
		}
		if client.Verify(final) == nil {
			t.Errorf("%q was accepted as the server's signature", final)
		}
	})
}

func FuzzVerifier(f *testing.F) {
	f.Add(pencilVerifier)
	f.Add("md5d2c1e9a1b1c0a2e2ed1a8a7e3cbb0aab")
	f.Fuzz(func(t *testing.T, text string) {
		v, err := ParseVerifier(text)
		if err != nil || v.Method() != SCRAM {
			return
		}
		s := v.state().scram
		again, err := ParseVerifier(fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", s.iterations, encodeBase64(s.salt), encodeBase64(s.storedKey), encodeBase64(s.serverKey)))
		if err != nil || fmt.Sprint(again.state().scram) != fmt.Sprint(s) {
			t.Errorf("%q does not survive a round trip: %v", text, err)
		}
	})
}

func FuzzUserlist(f *testing.F) {
	f.Add([]byte(userlist))
	f.Add([]byte("\xff\xfe\"\x00a\x00\"\x00\"\x00\"\x00"))
	f.Fuzz(func(t *testing.T, text []byte) {
		users, err := ParseUserlist(text)
		if err != nil {
			return
		}
		var again strings.Builder
		quote := func(s string) string { return `"` + strings.ReplaceAll(s, `"`, `""`) + `"` }
		for user, password := range users {
			again.WriteString(quote(user) + " " + quote(password) + "\n")
		}
		if got, err := ParseUserlist([]byte(again.String())); err != nil || !maps.Equal(got, users) {
			t.Errorf("%q does not survive a round trip: %v", text, err)
		}
	})
}
