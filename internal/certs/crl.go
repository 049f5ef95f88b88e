package certs

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"
)

// CRLs is a set of certificate revocation lists. It is immutable once parsed.
type CRLs struct {
	lists []crl
	// strict requires a current CRL from every CA in a chain, as OpenSSL does for PostgreSQL's
	// ssl_crl_file. If strict is false, a certificate is refused only if a CRL lists it.
	strict bool
}

type crl struct {
	*x509.RevocationList
	revoked map[string]bool // by serial number
}

// ParseCRLs parses one or more CRLs in PEM format. Verify on the result requires a current CRL from
// every CA in a chain.
func ParseCRLs(text []byte) (*CRLs, error) {
	c := &CRLs{strict: true}
	if err := c.add(text); err != nil {
		return nil, err
	}
	if len(c.lists) == 0 {
		return nil, errors.New("the file contains no CRL in PEM format")
	}
	for _, list := range c.lists {
		for _, e := range list.Extensions {
			// a critical extension marks, for example, a delta or partitioned CRL, which does not
			// list every revoked certificate
			if e.Critical {
				return nil, fmt.Errorf("the CRL of %s has the critical extension %s, which is not supported", list.Issuer, e.Id)
			}
		}
	}
	return c, nil
}

// add parses the CRLs in a PEM file and adds them to c. It ignores other PEM blocks.
func (c *CRLs) add(text []byte) error {
	missing := bytes.Count(text, []byte("-----BEGIN X509 CRL")) // pem.Decode skips a damaged block
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "X509 CRL" {
			continue
		}
		list, err := parseCRL(block.Bytes)
		if err != nil {
			return err
		}
		revoked := make(map[string]bool, len(list.RevokedCertificateEntries))
		for _, e := range list.RevokedCertificateEntries {
			revoked[e.SerialNumber.String()] = true
		}
		c.lists = append(c.lists, crl{list, revoked})
		missing--
	}
	if missing > 0 {
		return errors.New("a CRL in the file is truncated or damaged")
	}
	return nil
}

// parseCRL parses a CRL in DER format. It also accepts version 1, which `openssl ca -gencrl` writes
// by default and package x509 refuses. Version 1 differs from version 2 only by lacking the version
// field and extensions.
func parseCRL(der []byte) (*x509.RevocationList, error) {
	var outer struct{ Signed, Algorithm, Signature asn1.RawValue }
	if _, err := asn1.Unmarshal(der, &outer); err != nil || bytes.HasPrefix(outer.Signed.Bytes, []byte{asn1.TagInteger}) {
		return x509.ParseRevocationList(der)
	}
	signed := outer.Signed.FullBytes
	outer.Signed.FullBytes, outer.Signed.Bytes = nil, slices.Concat([]byte{asn1.TagInteger, 1, 1}, outer.Signed.Bytes)
	asVersion2, err := asn1.Marshal(outer)
	if err != nil {
		return nil, err
	}
	list, err := x509.ParseRevocationList(asVersion2)
	if err == nil {
		list.RawTBSRevocationList = signed // the signature covers the original bytes
	}
	return list, err
}

// Verify returns an error unless one of the verified chains has no revoked certificate.
func (c *CRLs) Verify(chains [][]*x509.Certificate, now time.Time) (err error) {
	for _, chain := range chains {
		// If both an intermediate CA and its issuer are trusted, the chain through the issuer decides.
		if slices.ContainsFunc(chains, func(longer []*x509.Certificate) bool {
			return len(longer) > len(chain) && slices.EqualFunc(longer[:len(chain)], chain, (*x509.Certificate).Equal)
		}) {
			continue
		}
		if err = c.verifyChain(chain, now); err == nil {
			break
		}
	}
	return err
}

func (c *CRLs) verifyChain(chain []*x509.Certificate, now time.Time) error {
	for i, cert := range chain {
		issuer := chain[min(i+1, len(chain)-1)]
		if !bytes.Equal(cert.RawIssuer, issuer.RawSubject) {
			// The chain ends at an intermediate CA that is trusted directly, so the signature on
			// its issuer's CRL cannot be verified. That CRL can still revoke the intermediate CA.
			if c.isListed(cert) {
				return revokedError(cert)
			}
			continue
		}
		if err := c.verifyCertificate(cert, issuer, now); err != nil {
			return err
		}
	}
	return nil
}

// isListed reports whether a CRL with the name of cert's issuer lists cert. It does not verify the
// CRL's signature.
func (c *CRLs) isListed(cert *x509.Certificate) bool {
	return slices.ContainsFunc(c.lists, func(l crl) bool {
		return bytes.Equal(l.RawIssuer, cert.RawIssuer) && l.revoked[cert.SerialNumber.String()]
	})
}

func (c *CRLs) verifyCertificate(cert, issuer *x509.Certificate, now time.Time) error {
	problem, current := "there is no CRL of", false
	for _, list := range c.lists {
		switch {
		case !bytes.Equal(list.RawIssuer, issuer.RawSubject):
		case !isSignedBy(list.RevocationList, issuer):
			problem = "the signature is invalid on the CRL of"
		case list.revoked[cert.SerialNumber.String()]:
			return revokedError(cert)
		case now.Before(list.ThisUpdate), !list.NextUpdate.IsZero() && now.After(list.NextUpdate):
			problem = "the CRL has expired or is not valid yet for"
		default:
			current = true
		}
	}
	if c.strict && !current {
		return fmt.Errorf("%s the CA %s", problem, issuer.Subject)
	}
	return nil
}

func isSignedBy(list *x509.RevocationList, issuer *x509.Certificate) bool {
	return (issuer.KeyUsage == 0 || issuer.KeyUsage&x509.KeyUsageCRLSign != 0) &&
		issuer.CheckSignature(list.SignatureAlgorithm, list.RawTBSRevocationList, list.Signature) == nil
}

func revokedError(cert *x509.Certificate) error {
	return fmt.Errorf("the certificate of %s (serial number %X) is revoked", cert.Subject, cert.SerialNumber)
}
