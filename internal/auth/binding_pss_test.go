package auth

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestEndPointPSS uses certificates with the longest salt, which package x509 cannot create.
func TestEndPointPSS(t *testing.T) {
	pgtest.Long(t)
	for digest, h := range map[string]crypto.Hash{"-sha256": crypto.SHA256, "-sha384": crypto.SHA384, "-sha512": crypto.SHA512} {
		der, err := exec.Command("openssl", "req", "-x509", "-newkey", "rsa:2048", digest, "-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:max",
			"-nodes", "-subj", "/CN=localhost", "-keyout", filepath.Join(t.TempDir(), "key"), "-outform", "DER").Output()
		if err != nil {
			t.Fatal(err)
		}
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		want := h.New()
		want.Write(der)
		if got := NewBinding(cert); !bytes.Equal(got, want.Sum(nil)) {
			t.Errorf("%s: binding %x, want %x", digest, got, want.Sum(nil))
		}
	}
}
