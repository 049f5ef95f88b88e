package auth

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// testBinding stands in for the hash of a certificate.
var testBinding = Binding("certificate")

func mustParseVerifier(t testing.TB, text string) Verifier {
	t.Helper()
	v, err := ParseVerifier(text)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func newPasswordSecret(text string) *Secret {
	s := NewSecret("app")
	s.LearnPassword(text)
	return s
}

// runExchange runs a SCRAM exchange between secret and server. tamper may change each of the four
// messages.
func runExchange(secret *Secret, server *Server, b Binding, tamper func(message int, text []byte) []byte) (Keys, error) {
	client, err := secret.SCRAM(server.Mechanisms(), b != nil, b)
	if err != nil {
		return Keys{}, err
	}
	mechanism, first := client.First()
	challenge, err := server.First(mechanism, tamper(0, first))
	if err != nil {
		return Keys{}, err
	}
	response, err := client.Next(tamper(1, challenge))
	if err != nil {
		return Keys{}, err
	}
	final, keys, err := server.Final(tamper(2, response))
	if err != nil {
		return Keys{}, err
	}
	return keys, client.Verify(tamper(3, final))
}

func noTampering(_ int, text []byte) []byte { return text }

func TestLogin(t *testing.T) {
	v := mustParseVerifier(t, "pencil")
	for _, b := range []Binding{nil, testBinding} {
		keys, err := runExchange(newPasswordSecret("pencil"), NewServer(v, b != nil, b), b, noTampering)
		if err != nil {
			t.Fatal(err)
		}
		byKeys := NewSecret("app")
		byKeys.LearnKeys(keys)
		if _, err := runExchange(byKeys, NewServer(v, b != nil, b), b, noTampering); err != nil {
			t.Errorf("by the keys: %v", err)
		}
		if _, err := runExchange(newPasswordSecret("crayon"), NewServer(v, b != nil, b), b, noTampering); !errors.Is(err, ErrInvalidProof) {
			t.Errorf("with a wrong password: %v", err)
		}
		// Setting the same password again gives a new salt, for which the old keys do not work.
		if _, err := runExchange(byKeys, NewServer(mustParseVerifier(t, "pencil"), b != nil, b), b, noTampering); !errors.Is(err, ErrNoKeys) {
			t.Errorf("with keys of another salt: %v", err)
		}
	}
}

// TestKeysCachedAfterSuccess checks that the keys of a password are cached once per salt, and only
// after a server has accepted them.
func TestKeysCachedAfterSuccess(t *testing.T) {
	v, secret := mustParseVerifier(t, "pencil"), newPasswordSecret("crayon")
	if _, err := runExchange(secret, NewServer(v, false, nil), nil, noTampering); !errors.Is(err, ErrInvalidProof) {
		t.Fatal(err)
	}
	if len(secret.state().keys) != 0 {
		t.Error("keys of a wrong password are kept")
	}
	secret.LearnPassword("pencil")
	for range 2 {
		if _, err := runExchange(secret, NewServer(v, false, nil), nil, noTampering); err != nil {
			t.Fatal(err)
		}
	}
	if len(secret.state().keys) != 1 {
		t.Errorf("%d keys are kept, not those of the one salt", len(secret.state().keys))
	}
	// A lagging follower accepts only the old password.
	secret.LearnPassword("changed")
	if _, err := runExchange(secret, NewServer(v, false, nil), nil, noTampering); err != nil {
		t.Errorf("at a server that still has the old password: %v", err)
	}
}

// TestTampered changes or truncates each message of an exchange at every byte. Every such exchange
// must fail without a panic.
func TestTampered(t *testing.T) {
	v, secret := mustParseVerifier(t, "pencil"), newPasswordSecret("pencil")
	if _, err := runExchange(secret, NewServer(v, true, testBinding), testBinding, noTampering); err != nil {
		t.Fatal(err) // the control run, which also caches the keys in secret
	}
	for message := range 4 {
		length := 1
		for at := 0; at < length; at++ {
			for _, change := range []func([]byte) []byte{
				func(text []byte) []byte { return text[:at] },
				func(text []byte) []byte { text[at] ^= 1; return text },
				func(text []byte) []byte { text[at] = 0; return text },
			} {
				_, err := runExchange(secret, NewServer(v, true, testBinding), testBinding, func(i int, text []byte) []byte {
					if i != message {
						return text
					}
					length = len(text)
					return change(bytes.Clone(text))
				})
				if err == nil {
					t.Fatalf("message %d, changed at %d, is accepted", message, at)
				}
			}
		}
	}
}

func TestChannelBinding(t *testing.T) {
	v := mustParseVerifier(t, "pencil")
	first := func(mechanism, message string, b Binding) error {
		_, err := NewServer(v, b != nil, b).First(mechanism, []byte(message))
		return err
	}
	for _, c := range []struct {
		mechanism, message string
		b                  Binding
		code               string
	}{
		{mechanismPlain, "n,,n=,r=x", nil, ""},
		{mechanismPlain, "y,,n=,r=x", nil, ""},
		{mechanismPlain, "n,,n=,r=x", testBinding, ""},
		{mechanismPlain, "y,,n=,r=x", testBinding, sqlstate.InvalidAuthorization}, // SCRAM-SHA-256-PLUS was removed from the server's offer
		{mechanismPlus, "p=tls-server-end-point,,n=,r=x", testBinding, ""},
		{mechanismPlus, "p=tls-server-end-point,,n=,r=x", nil, sqlstate.ProtocolViolation},
		{mechanismPlain, "p=tls-server-end-point,,n=,r=x", testBinding, sqlstate.ProtocolViolation},
		{mechanismPlus, "p=tls-unique,,n=,r=x", testBinding, sqlstate.ProtocolViolation},
		{mechanismPlus, "n,,n=,r=x", testBinding, sqlstate.ProtocolViolation},
		{"SCRAM-SHA-1", "n,,n=,r=x", nil, sqlstate.ProtocolViolation},
	} {
		err := first(c.mechanism, c.message, c.b)
		var refusal *Error
		if errors.As(err, &refusal) != (c.code != "") || refusal != nil && refusal.Code != c.code {
			t.Errorf("%s, %s, on TLS: %v: %v, want %q", c.mechanism, c.message, c.b != nil, err, c.code)
		}
	}

	// A man in the middle presents a different certificate.
	secret := newPasswordSecret("pencil")
	client, err := secret.SCRAM([]string{mechanismPlus}, true, Binding("another"))
	if err != nil {
		t.Fatal(err)
	}
	server := NewServer(v, true, testBinding)
	challenge, err := server.First(client.First())
	if err != nil {
		t.Fatal(err)
	}
	response, err := client.Next(challenge)
	if err != nil {
		t.Fatal(err)
	}
	var refusal *Error
	if _, _, err := server.Final(response); !errors.As(err, &refusal) || refusal.Message != "SCRAM channel binding check failed" {
		t.Errorf("through another's certificate: %v", err)
	}
}

func TestMechanisms(t *testing.T) {
	secret := newPasswordSecret("pencil")
	both := []string{mechanismPlus, mechanismPlain}
	for _, c := range []struct {
		offered           []string
		tls               bool
		b                 Binding
		mechanism, header string
	}{
		{both, true, testBinding, mechanismPlus, "p=tls-server-end-point,,"},
		{[]string{mechanismPlus}, true, testBinding, mechanismPlus, "p=tls-server-end-point,,"},
		{both, true, nil, mechanismPlain, "n,,"}, // a certificate that has no channel binding data
		{both[1:], true, testBinding, mechanismPlain, "y,,"},
		{both[1:], false, nil, mechanismPlain, "n,,"},
		{both, false, nil, "", ""},
		{[]string{"OAUTHBEARER"}, false, nil, "", ""},
		{nil, true, testBinding, "", ""},
	} {
		client, err := secret.SCRAM(c.offered, c.tls, c.b)
		if (err != nil) != (c.mechanism == "") {
			t.Errorf("%v, TLS %v: %v", c.offered, c.tls, err)
		}
		if err != nil {
			continue
		}
		if mechanism, first := client.First(); mechanism != c.mechanism || !strings.HasPrefix(string(first), c.header+"n=,r=") {
			t.Errorf("%v, TLS %v: %s %s", c.offered, c.tls, mechanism, first)
		}
	}
	if _, err := NewSecret("app").SCRAM(both, true, testBinding); !errors.Is(err, ErrNoKeys) {
		t.Errorf("with nothing known: %v", err)
	}
}

// TestNoInitialResponse tests a client that sends no message with its choice of mechanism.
func TestNoInitialResponse(t *testing.T) {
	server := NewServer(mustParseVerifier(t, "pencil"), false, nil)
	answer, err := server.First(mechanismPlain, nil)
	if err != nil || answer == nil || len(answer) != 0 {
		t.Fatalf("%q, %v", answer, err)
	}
	if _, err := runExchange(newPasswordSecret("pencil"), server, nil, noTampering); err != nil {
		t.Error(err)
	}
}

// TestVectors checks the example exchange of RFC 7677.
func TestVectors(t *testing.T) {
	const (
		bare      = "n=user,r=rOprNGfwEbeRWgbNEkqO"
		nonce     = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
		challenge = "r=" + nonce + ",s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
		response  = "c=biws,r=" + nonce + ",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
		final     = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
	)
	_, salt, iterations, err := parseChallenge(challenge)
	if err != nil {
		t.Fatal(err)
	}
	keys, err := deriveKeys("pencil", salt, iterations)
	if err != nil {
		t.Fatal(err)
	}
	server := &Server{
		verifier:    scramVerifier{salt, iterations, sha256Sum(keys.Client), keys.Server},
		satisfiable: true, header: "n,,", nonce: nonce, firstMessages: bare + "," + challenge,
	}
	answer, learnt, err := server.Final([]byte(response))
	if err != nil || string(answer) != final {
		t.Fatalf("%s, %v", answer, err)
	}
	if !constantTimeEqual(learnt.Client, keys.Client) || !constantTimeEqual(learnt.Server, keys.Server) {
		t.Error("the recovered keys differ from the password's")
	}
	client := &Client{secret: newPasswordSecret("pencil"), keys: keys, authMessage: server.firstMessages + ",c=biws,r=" + nonce}
	if got := "p=" + encodeBase64(xorSignature(keys.Client, sha256Sum(keys.Client), client.authMessage)); !strings.HasSuffix(response, got) {
		t.Errorf("the client's proof is %s", got)
	}
	if err := client.Verify([]byte(final)); err != nil {
		t.Error(err)
	}
}

// TestTooManyIterations checks that a Client rejects invalid and excessive iteration counts.
func TestTooManyIterations(t *testing.T) {
	client, err := newPasswordSecret("pencil").SCRAM([]string{mechanismPlain}, false, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, count := range []string{"0", "-1", "10000001", "99999999999999999999", "4096 "} {
		if _, err := client.Next([]byte("r=" + client.nonce + "x,s=c2FsdA==,i=" + count)); err == nil {
			t.Errorf("%s iterations are computed", count)
		}
	}
	if _, err := client.Next([]byte("r=" + client.nonce + "x,s=c2FsdA==,i=1")); err != nil {
		t.Errorf("one iteration: %v", err)
	}
}
