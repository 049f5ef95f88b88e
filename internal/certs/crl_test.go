package certs

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

type testCA struct {
	*x509.Certificate
	key ed25519.PrivateKey
}

func mustSucceed[T any](t testing.TB) func(T, error) T {
	return func(value T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

// newTestCA makes a certificate that parent signs, or a root if parent is nil.
func newTestCA(t testing.TB, name string, serial int64, parent *testCA) *testCA {
	_, key, _ := ed25519.GenerateKey(nil)
	ca := &testCA{&x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}, key}
	if parent == nil {
		parent = ca
	}
	der := mustSucceed[[]byte](t)(x509.CreateCertificate(rand.Reader, ca.Certificate, parent.Certificate, key.Public(), parent.key))
	ca.Certificate = mustSucceed[*x509.Certificate](t)(x509.ParseCertificate(der))
	return ca
}

func (ca *testCA) crl(t testing.TB, valid time.Duration, serials ...int64) []byte {
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now().Add(-2 * time.Hour), NextUpdate: time.Now().Add(valid)}
	for _, n := range serials {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: big.NewInt(n), RevocationTime: list.ThisUpdate})
	}
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: mustSucceed[[]byte](t)(x509.CreateRevocationList(rand.Reader, list, ca.Certificate, ca.key))})
}

// crlVersion1 makes a CRL without a version field or extensions.
func (ca *testCA) crlVersion1(t testing.TB, serial int64) []byte {
	algorithm, then := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 3, 101, 112}}, time.Now().Add(-time.Hour).UTC()
	signed := mustSucceed[[]byte](t)(asn1.Marshal([]any{
		algorithm, asn1.RawValue{FullBytes: ca.RawSubject}, then, then.Add(2 * time.Hour), []any{[]any{big.NewInt(serial), then}},
	}))
	signature := asn1.BitString{Bytes: ed25519.Sign(ca.key, signed), BitLength: 8 * ed25519.SignatureSize}
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: mustSucceed[[]byte](t)(asn1.Marshal([]any{asn1.RawValue{FullBytes: signed}, algorithm, signature}))})
}

func TestCRLs(t *testing.T) {
	root := newTestCA(t, "root", 1, nil)
	middle := newTestCA(t, "middle", 2, root)
	client, impostor := newTestCA(t, "client", 3, middle), newTestCA(t, "middle", 2, nil)
	chain := []*x509.Certificate{client.Certificate, middle.Certificate, root.Certificate}
	rootOK, middleOK := root.crl(t, time.Hour, 3), middle.crl(t, time.Hour, 2) // serial numbers are per CA
	for i, c := range []struct {
		text []byte
		want string
	}{
		{slices.Concat(rootOK, middleOK), ""},
		{slices.Concat(rootOK, middle.crlVersion1(t, 9)), ""},
		{slices.Concat(rootOK, middle.crl(t, -time.Hour), middleOK), ""},
		{slices.Concat(rootOK, middleOK, middle.crl(t, time.Hour, 3)), "CN=client (serial number 3) is revoked"},
		{slices.Concat(rootOK, middle.crlVersion1(t, 3)), "is revoked"},
		{slices.Concat(root.crl(t, time.Hour, 2), middleOK), "CN=middle (serial number 2) is revoked"},
		{middleOK, "no CRL of the CA CN=root"},
		{slices.Concat(rootOK, middle.crl(t, -time.Hour)), "expired"},
		{slices.Concat(rootOK, impostor.crl(t, time.Hour)), "signature is invalid"},
		{slices.Concat(rootOK, middleOK, middleOK[:60]), "truncated"},
		{nil, "no CRL"},
	} {
		lists, err := ParseCRLs(c.text)
		if err == nil { // both CAs are trusted, which gives two chains
			err = lists.Verify([][]*x509.Certificate{chain[:2], chain}, time.Now())
		}
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%d: %v, want %q", i, err, c.want)
		}
	}
}

// TestCRLIsReloaded checks that a new CRL takes effect, that a damaged one does not replace it, and
// that a CRL in the CA file applies too.
func TestCRLIsReloaded(t *testing.T) {
	root := newTestCA(t, "root", 1, nil)
	resumed := tls.ConnectionState{DidResume: true, VerifiedChains: [][]*x509.Certificate{{newTestCA(t, "client", 2, root).Certificate, root.Certificate}}}
	o := Options{ClientCA: filepath.Join(t.TempDir(), "ca"), CRL: filepath.Join(t.TempDir(), "crl")}
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Raw})
	var k *Store
	for i, step := range []struct {
		ca, crl          []byte
		usable, admitted bool
	}{
		{ca, root.crl(t, time.Hour), true, true},
		{ca, root.crl(t, time.Hour, 2), true, false},
		{ca, []byte("damaged"), false, false},
		{ca, root.crl(t, time.Hour), true, true},
		{slices.Concat(ca, root.crl(t, time.Hour, 2)), root.crl(t, time.Hour), true, false},
	} {
		if os.WriteFile(o.ClientCA, step.ca, 0o600) != nil || os.WriteFile(o.CRL, step.crl, 0o600) != nil {
			t.Fatal("the files cannot be written")
		}
		if k == nil {
			k = mustSucceed[*Store](t)(Open(o))
		}
		if reload, verify := k.Reload(), k.Config().VerifyConnection(resumed); (reload == nil) != step.usable || (verify == nil) != step.admitted {
			t.Errorf("%d: reload: %v, client: %v", i, reload, verify)
		}
	}
}

// FuzzParseCRL checks that the signed part of an accepted CRL is a substring of the input.
func FuzzParseCRL(f *testing.F) {
	root := newTestCA(f, "root", 1, nil)
	for _, text := range [][]byte{root.crl(f, time.Hour, 2), root.crlVersion1(f, 2)} {
		block, _ := pem.Decode(text)
		f.Add(block.Bytes)
	}
	f.Fuzz(func(t *testing.T, der []byte) {
		if list, err := parseCRL(der); err == nil && !strings.Contains(string(der), string(list.RawTBSRevocationList)) {
			t.Error("the signature would be checked against other bytes")
		}
	})
}
