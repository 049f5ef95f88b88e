package certs

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// issueCertificate writes a self-signed certificate for name and its key into dir.
func issueCertificate(t *testing.T, dir, name string) Pair {
	t.Helper()
	made, err := NewSelfSigned(name)
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.MarshalPKCS8PrivateKey(made.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	p := Pair{filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key")}
	writePEM(t, p.Certificate, "CERTIFICATE", made.Certificate[0])
	writePEM(t, p.Key, "PRIVATE KEY", key)
	return p
}

func writePEM(t *testing.T, name, kind string, der []byte) {
	t.Helper()
	if err := os.WriteFile(name, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
}

// fetchCertificate returns the certificate that k presents to a client that asks for name.
func fetchCertificate(t *testing.T, k *Store, name string) *x509.Certificate {
	t.Helper()
	near, far := net.Pipe()
	defer near.Close()
	defer far.Close()
	served := make(chan error, 1)
	go func() { served <- tls.Server(near, k.Config()).Handshake() }()
	c := tls.Client(far, &tls.Config{ServerName: name, InsecureSkipVerify: true, NextProtos: []string{"postgresql"}})
	if err := c.Handshake(); err != nil {
		t.Fatal(err)
	}
	if err := <-served; err != nil {
		t.Fatal(err)
	}
	if got := c.ConnectionState().NegotiatedProtocol; got != "postgresql" {
		t.Errorf("negotiated %q", got)
	}
	return c.ConnectionState().PeerCertificates[0]
}

func mustOpen(t *testing.T, o Options) *Store {
	t.Helper()
	k, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func TestNameChoosesCertificate(t *testing.T) {
	dir := t.TempDir()
	k := mustOpen(t, Options{Pairs: []Pair{issueCertificate(t, dir, "first.example"), issueCertificate(t, dir, "second.example")}})
	for name, want := range map[string]string{
		"first.example": "first.example", "second.example": "second.example", "third.example": "first.example", "": "first.example",
	} {
		if got := fetchCertificate(t, k, name).Subject.CommonName; got != want {
			t.Errorf("for %q: %s, want %s", name, got, want)
		}
	}
	if !k.IsFromFiles() || k.Expires().IsZero() {
		t.Errorf("genuine: %v, expires %v", k.IsFromFiles(), k.Expires())
	}
}

func TestSelfSignedCertificate(t *testing.T) {
	k := mustOpen(t, Options{})
	c := fetchCertificate(t, k, "any.example")
	if k.IsFromFiles() || c.PublicKeyAlgorithm != x509.ECDSA || time.Until(c.NotAfter) < expiryWarning {
		t.Errorf("genuine: %v, key %v, until %v", k.IsFromFiles(), c.PublicKeyAlgorithm, c.NotAfter)
	}
	if err := k.Reload(); err != nil {
		t.Error(err)
	}
	if again := fetchCertificate(t, k, "any.example"); !again.Equal(c) {
		t.Error("Reload replaced the generated certificate")
	}
}

// TestMismatchedKeyKeepsOldCertificate checks that a new certificate is used only once its key has
// been written too.
func TestMismatchedKeyKeepsOldCertificate(t *testing.T) {
	dir := t.TempDir()
	p := issueCertificate(t, dir, "a.example")
	k := mustOpen(t, Options{Pairs: []Pair{p}})
	old := fetchCertificate(t, k, "")
	key, err := os.ReadFile(p.Key)
	if err != nil {
		t.Fatal(err)
	}
	issueCertificate(t, dir, "a.example")
	newKey, err := os.ReadFile(p.Key)
	if err != nil {
		t.Fatal(err)
	}
	for _, wrong := range [][]byte{key, nil, []byte("no key"), newKey[:len(newKey)/2]} {
		if err := os.WriteFile(p.Key, wrong, 0o600); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := k.Reload(); err == nil || !strings.Contains(err.Error(), p.Key) {
				t.Errorf("key %.10q: %v", wrong, err)
			}
		}
		if !fetchCertificate(t, k, "").Equal(old) {
			t.Errorf("key %.10q: another certificate", wrong)
		}
	}
	if err := os.WriteFile(p.Key, newKey, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := k.Reload(); err != nil || fetchCertificate(t, k, "").Equal(old) {
		t.Errorf("the old certificate is still used after the key was written: %v", err)
	}
}

// TestSymlinkSwap checks a reload after a directory symlink has been replaced, which is how
// Kubernetes updates a mounted secret.
func TestSymlinkSwap(t *testing.T) {
	dir := t.TempDir()
	for _, generation := range []string{"1", "2"} {
		if err := os.Mkdir(filepath.Join(dir, generation), 0o700); err != nil {
			t.Fatal(err)
		}
		issueCertificate(t, filepath.Join(dir, generation), "a.example")
	}
	link := filepath.Join(dir, "data")
	if err := os.Symlink("1", link); err != nil {
		t.Fatal(err)
	}
	k := mustOpen(t, Options{Pairs: []Pair{{filepath.Join(link, "a.example.crt"), filepath.Join(link, "a.example.key")}}})
	old := fetchCertificate(t, k, "")
	if err := os.Symlink("2", link+".new"); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(link+".new", link); err != nil {
		t.Fatal(err)
	}
	if err := k.Reload(); err != nil || fetchCertificate(t, k, "").Equal(old) {
		t.Errorf("the old certificate stays: %v", err)
	}
}

func TestOpenRejectsInvalidFiles(t *testing.T) {
	dir := t.TempDir()
	good := issueCertificate(t, dir, "a.example")
	for _, o := range []Options{
		{Pairs: []Pair{{good.Certificate, filepath.Join(dir, "none")}}},
		{Pairs: []Pair{{good.Key, good.Certificate}}},
		{Pairs: []Pair{good}, ClientCA: good.Key},
	} {
		if k, err := Open(o); k != nil || err == nil {
			t.Errorf("%+v: opened, %v", o, err)
		}
	}
}

// TestClientCertificates checks that a certificate from the configured CA identifies the client,
// that one from another CA is refused, and that a client without a certificate can connect.
func TestClientCertificates(t *testing.T) {
	dir := t.TempDir()
	own, ca, foreign := issueCertificate(t, dir, "a.example"), issueCertificate(t, dir, "app"), issueCertificate(t, dir, "stranger")
	k := mustOpen(t, Options{Pairs: []Pair{own}, ClientCA: ca.Certificate})
	for _, c := range []struct {
		with *Pair
		name string
		ok   bool
	}{{nil, "", true}, {&ca, "app", true}, {&foreign, "", false}} {
		config := &tls.Config{InsecureSkipVerify: true}
		if c.with != nil {
			pair, err := tls.LoadX509KeyPair(c.with.Certificate, c.with.Key)
			if err != nil {
				t.Fatal(err)
			}
			config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
		}
		near, far := net.Pipe()
		go func() {
			client := tls.Client(far, config)
			_, _ = client.Read(make([]byte, 1)) // runs the handshake and receives any alert
			far.Close()
		}()
		server := tls.Server(near, k.Config())
		err := server.Handshake()
		name := ""
		if chains := server.ConnectionState().VerifiedChains; len(chains) > 0 {
			name = chains[0][0].Subject.CommonName
		}
		if (err == nil) != c.ok || name != c.name {
			t.Errorf("%+v: known as %q, %v", c, name, err)
		}
		near.Close()
	}
}

// TestExpiryWarning checks that the expiry warning is logged once per certificate.
func TestExpiryWarning(t *testing.T) {
	var log bytes.Buffer
	dir := t.TempDir()
	k := mustOpen(t, Options{Pairs: []Pair{issueCertificate(t, dir, "a.example")}, Log: slog.New(slog.NewTextHandler(&log, nil))})
	warnings := func() int { return strings.Count(log.String(), "expires soon") }
	if k.warnIfExpiring(k.Expires().Add(-expiryWarning - time.Hour)); warnings() != 0 {
		t.Error("warned too early")
	}
	for range 3 {
		k.warnIfExpiring(k.Expires().Add(time.Hour - expiryWarning))
	}
	if warnings() != 1 {
		t.Errorf("warned %d times", warnings())
	}
	issueCertificate(t, dir, "a.example")
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	k.Watch(canceled) // reloads once and returns
	if !strings.Contains(log.String(), "certificates reloaded") {
		t.Errorf("no reload was logged: %s", log.String())
	}
	if k.warnIfExpiring(k.Expires()); warnings() != 2 {
		t.Errorf("warned %d times about the new certificate", warnings()-1)
	}
}
