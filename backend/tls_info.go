package backend

import (
	"crypto/tls"
	"strings"
)

// DescribeTLS returns a connection's protocol version and cipher suite, for example
// "TLSv1.3/TLS_AES_128_GCM_SHA256". The format matches the start of PgBouncer's tls column. It
// returns "" if state is nil.
func DescribeTLS(state *tls.ConnectionState) string {
	if state == nil {
		return ""
	}
	return strings.Replace(tls.VersionName(state.Version), " ", "v", 1) + "/" + tls.CipherSuiteName(state.CipherSuite)
}
