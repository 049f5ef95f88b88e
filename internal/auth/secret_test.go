package auth

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
)

// TestSecretsAreRedacted checks that no fmt verb, log handler or JSON encoding reveals a secret.
func TestSecretsAreRedacted(t *testing.T) {
	keys, err := deriveKeys("pencil", []byte("salt of pencil"), 1)
	if err != nil {
		t.Fatal(err)
	}
	secret := newPasswordSecret("pencil")
	secret.LearnKeys(keys)
	client, err := secret.SCRAM([]string{mechanismPlain}, false, nil)
	if err != nil {
		t.Fatal(err)
	}
	plain := mustParseVerifier(t, "pencil")
	within := struct {
		Exported Verifier
		hidden   Verifier
		secret   *Secret
	}{plain, plain, secret}

	for _, value := range []any{secret, plain, &plain, keys, &keys, client, NewServer(plain, false, nil), within} {
		var out bytes.Buffer
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%X", "%d", "%t"} {
			_, _ = fmt.Fprintf(&out, verb+"\n", value)
		}
		slog.New(slog.NewTextHandler(&out, nil)).Info("text", "value", value)
		slog.New(slog.NewJSONHandler(&out, nil)).Info("json", "value", value)
		text, err := json.Marshal(value)
		if err != nil {
			t.Errorf("%T: %v", value, err)
		}
		out.Write(text)
		for _, leak := range []string{
			"pencil", fmt.Sprintf("%x", "pencil"), fmt.Sprintf("%X", "pencil"), fmt.Sprint([]byte("pencil")),
			fmt.Sprintf("%x", keys.Client), fmt.Sprint(keys.Client), encodeBase64(keys.Client), fmt.Sprintf("%d", keys.Client),
		} {
			if strings.Contains(out.String(), leak) {
				t.Errorf("%T leaks %s:\n%s", value, leak, out.String())
			}
		}
		if !strings.Contains(out.String(), "***") {
			t.Errorf("%T prints nothing", value)
		}
	}
}

func TestSecret(t *testing.T) {
	s := NewSecret("app")
	if _, ok := s.Password(); ok || s.Known() {
		t.Error("a new Secret is not empty")
	}
	if _, err := s.MD5([4]byte{}); !errors.Is(err, ErrNoKeys) {
		t.Errorf("md5 with nothing known: %v", err)
	}
	s.LearnMD5("md5")
	if s.Known() {
		t.Error("an invalid MD5 hash was accepted")
	}
	stored, err := hashMD5("pencil", "app")
	if err != nil {
		t.Fatal(err)
	}
	s.LearnMD5(stored)
	byHash, err := s.MD5([4]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	s.LearnPassword("pencil")
	if byPassword, err := s.MD5([4]byte{1}); err != nil || byPassword != byHash {
		t.Errorf("%s by the password, %s by the hash: %v", byPassword, byHash, err)
	}
	if text, ok := s.Password(); !ok || text != "pencil" {
		t.Errorf("%q %v", text, ok)
	}
}

// TestKeySetLimit checks that a Secret keeps the keys of the newest maxKeySets salts, each once.
func TestKeySetLimit(t *testing.T) {
	s := NewSecret("app")
	for i := range maxKeySets + 2 {
		for range 2 {
			s.LearnKeys(Keys{Salt: []byte{byte(i)}, Iterations: 1})
		}
	}
	for i := range maxKeySets + 2 {
		if _, _, err := s.keysFor([]byte{byte(i)}, 1); (err == nil) != (i >= 2) {
			t.Errorf("salt %d: %v", i, err)
		}
	}
}

// TestConcurrentUse uses one Secret from several goroutines, for the race detector.
func TestConcurrentUse(t *testing.T) {
	s, v := NewSecret("app"), mustParseVerifier(t, "pencil")
	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() {
			s.LearnPassword("pencil")
			if _, err := runExchange(s, NewServer(v, false, nil), nil, noTampering); err != nil {
				t.Error(err)
			}
			s.LearnKeys(Keys{Salt: []byte{byte(i)}, Iterations: 1})
			if _, err := s.MD5([4]byte{}); err != nil || !s.Known() {
				t.Error(err)
			}
		})
	}
	all.Wait()
}
