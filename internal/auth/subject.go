package auth

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"slices"
	"strings"
)

// CertificateName returns the name that identifies the holder of a client certificate: its first
// common name, or with useDN its subject in the form of RFC 2253, as `openssl x509 -noout
// -subject -nameopt RFC2253` prints it.
func CertificateName(cert *x509.Certificate, useDN bool) (string, error) {
	if useDN {
		return distinguishedName(cert.RawSubject)
	}
	for _, a := range cert.Subject.Names { // Subject.CommonName would be the last common name
		if name, ok := a.Value.(string); ok && attributeNames[a.Type.String()] == "CN" {
			return name, nil
		}
	}
	return "", nil
}

// attributeNames maps the OIDs of subject attributes to OpenSSL's short names.
var attributeNames = map[string]string{
	"2.5.4.3": "CN", "2.5.4.4": "SN", "2.5.4.5": "serialNumber", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST",
	"2.5.4.9": "street", "2.5.4.10": "O", "2.5.4.11": "OU", "2.5.4.12": "title", "2.5.4.13": "description",
	"2.5.4.15": "businessCategory", "2.5.4.17": "postalCode", "2.5.4.41": "name", "2.5.4.42": "GN", "2.5.4.43": "initials",
	"2.5.4.44": "generationQualifier", "2.5.4.46": "dnQualifier", "2.5.4.65": "pseudonym", "2.5.4.72": "role",
	"2.5.4.97": "organizationIdentifier", "0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
	"1.2.840.113549.1.9.1": "emailAddress",
}

func distinguishedName(rawSubject []byte) (string, error) {
	var subject pkix.RDNSequence
	if _, err := asn1.Unmarshal(rawSubject, &subject); err != nil {
		return "", fmt.Errorf("the certificate's subject cannot be read: %w", err)
	}
	var parts []string
	for _, set := range slices.Backward(subject) {
		var attributes []string
		for _, a := range slices.Backward(set) {
			name := attributeNames[a.Type.String()]
			value, isText := a.Value.(string)
			if name == "" || !isText {
				return "", fmt.Errorf("the attribute %s in the certificate's subject is not supported", a.Type)
			}
			attributes = append(attributes, name+"="+escapeAttribute(value))
		}
		parts = append(parts, strings.Join(attributes, "+"))
	}
	return strings.Join(parts, ","), nil
}

func escapeAttribute(value string) string {
	var b strings.Builder
	for i, c := range []byte(value) {
		switch {
		case c < ' ' || c > '~':
			fmt.Fprintf(&b, `\%02X`, c)
		case strings.IndexByte(`,+"\<>;`, c) >= 0, i == 0 && c == '#', c == ' ' && (i == 0 || i == len(value)-1):
			b.Write([]byte{'\\', c})
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}
