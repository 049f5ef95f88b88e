package auth

import (
	"crypto"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
)

// Binding is the channel binding data that ties a SCRAM exchange to its TLS connection: a hash of
// the server's certificate (tls-server-end-point, RFC 5929). nil means no channel binding.
type Binding []byte

// NewBinding returns the channel binding data for a certificate. It returns nil if cert is nil or its
// signature algorithm names no hash function, as with Ed25519.
func NewBinding(cert *x509.Certificate) Binding {
	if cert == nil {
		return nil
	}
	var h crypto.Hash
	switch cert.SignatureAlgorithm {
	case x509.MD5WithRSA, x509.SHA1WithRSA, x509.DSAWithSHA1, x509.ECDSAWithSHA1, // MD5 and SHA-1 are replaced by SHA-256
		x509.SHA256WithRSA, x509.SHA256WithRSAPSS, x509.DSAWithSHA256, x509.ECDSAWithSHA256:
		h = crypto.SHA256
	case x509.SHA384WithRSA, x509.SHA384WithRSAPSS, x509.ECDSAWithSHA384:
		h = crypto.SHA384
	case x509.SHA512WithRSA, x509.SHA512WithRSAPSS, x509.ECDSAWithSHA512:
		h = crypto.SHA512
	default:
		if h = pssHash(cert.Raw); h == 0 {
			return nil
		}
	}
	sum := h.New()
	sum.Write(cert.Raw)
	return sum.Sum(nil)
}

// pssHash returns the hash for binding to a certificate that is signed with RSASSA-PSS, or 0.
// Package x509 only recognizes such signatures if the salt is as long as the hash, which is not
// OpenSSL's default.
func pssHash(der []byte) crypto.Hash {
	var cert struct {
		Signed    asn1.RawValue
		Algorithm pkix.AlgorithmIdentifier
	}
	var parameters struct { // RFC 4055, section 3.1
		Hash pkix.AlgorithmIdentifier `asn1:"optional,explicit,tag:0"`
	}
	if _, err := asn1.Unmarshal(der, &cert); err != nil || cert.Algorithm.Algorithm.String() != "1.2.840.113549.1.1.10" {
		return 0
	}
	if _, err := asn1.Unmarshal(cert.Algorithm.Parameters.FullBytes, &parameters); err != nil {
		return 0
	}
	return map[string]crypto.Hash{
		"":                       crypto.SHA256, // the default is SHA-1, which is too weak
		"1.3.14.3.2.26":          crypto.SHA256, // SHA-1
		"2.16.840.1.101.3.4.2.1": crypto.SHA256,
		"2.16.840.1.101.3.4.2.2": crypto.SHA384,
		"2.16.840.1.101.3.4.2.3": crypto.SHA512,
		"2.16.840.1.101.3.4.2.4": crypto.SHA224,
	}[parameters.Hash.Algorithm.String()]
}
