package pgtest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Certificate issues a certificate from the CA a, and returns the paths of the certificate and key
// files. They are removed when the test ends.
func Certificate(t testing.TB, a *pgcluster.Authority, name string, hosts ...string) (certFile, keyFile string) {
	t.Helper()
	cert, key, err := a.Issue(name, hosts...)
	Must(t, err)
	dir := t.TempDir()
	certFile, keyFile = filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key")
	Must(t, os.WriteFile(certFile, cert, 0o600))
	Must(t, os.WriteFile(keyFile, key, 0o600))
	return certFile, keyFile
}
