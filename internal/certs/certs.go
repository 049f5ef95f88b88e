// Package certs loads the TLS certificates that the proxy presents to clients, and the CAs and CRLs
// that verify client certificates.
//
// Open reads the files, and Reload or Watch picks up changes. A change affects only new
// connections. If the new files are unusable, for example because only one half of a key pair has
// been replaced yet, the previous certificates stay in use.
//
// certs.go has the loading and the TLS configuration, and crl.go the revocation checks.
package certs

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// Pair holds the paths of a certificate file and its key file. The certificate may be followed by
// its intermediate CA certificates.
type Pair struct{ Certificate, Key string }

// Options names the files to load, which are all in PEM format.
type Options struct {
	// Pairs are the server certificates. A client gets the first one that matches the name it asks
	// for, or else the first. If there are none, a self-signed certificate is generated.
	Pairs    []Pair
	ClientCA string // the CAs for client certificates; "": clients are not asked for one
	CRL      string // revocation lists for client certificates; "": only the lists in ClientCA, if any
	Log      *slog.Logger
}

// Store holds the current certificates and reloads them from their files. It is safe for
// concurrent use.
type Store struct {
	options Options
	current atomic.Pointer[state]

	mu struct {
		sync.Mutex
		read   [][]byte // the contents of the files at the last reload
		broken error    // the error from parsing those contents, or nil
		warned bool     // the expiry warning has been logged for the current certificates
	}
}

// state is the result of the last successful load. It is immutable.
type state struct {
	config  *tls.Config
	expires time.Time
}

// Open loads the files that o names. It fails if one of them is unreadable or invalid.
func Open(o Options) (*Store, error) {
	if o.Log == nil {
		o.Log = slog.Default()
	}
	k := &Store{options: o}
	if err := k.Reload(); err != nil {
		return nil, err
	}
	return k, nil
}

// Config returns the TLS configuration for a new client connection. The configuration presents the
// current certificates, and records the chosen one in the handshake for channel binding.
func (k *Store) Config() *tls.Config { return k.current.Load().config }

// IsFromFiles reports whether the certificates come from files, so that clients can verify them. A
// generated certificate proves nothing to a client.
func (k *Store) IsFromFiles() bool { return len(k.options.Pairs) > 0 }

// Expires returns the earliest expiry time of the server certificates.
func (k *Store) Expires() time.Time { return k.current.Load().expires }

// Reload reads the files again and uses their contents for new connections. If a file is unreadable
// or a certificate does not match its key, Reload returns an error and the previous certificates
// stay in use.
func (k *Store) Reload() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	contents, err := k.options.readFiles()
	if err != nil {
		return err
	}
	if k.current.Load() != nil && equalContents(contents, k.mu.read) {
		return k.mu.broken
	}
	s, err := k.options.parse(contents)
	k.mu.read, k.mu.broken = contents, err
	if err != nil {
		return err
	}
	k.current.Store(s)
	k.mu.warned = false
	return nil
}

// pollInterval is how often Watch reads the files. They are compared by content, because Kubernetes
// updates a mounted secret by replacing a symbolic link.
const pollInterval = 10 * time.Second

// expiryWarning is how long before a certificate expires a warning is logged.
const expiryWarning = 7 * 24 * time.Hour

// Watch reloads the files every pollInterval until ctx is canceled. It logs changes, errors and
// approaching expiry.
func (k *Store) Watch(ctx context.Context) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	log, lastError := k.options.Log, ""
	for {
		before, now := k.current.Load(), ""
		if err := k.Reload(); err != nil {
			now = err.Error()
		}
		switch {
		case now != "" && now != lastError:
			log.Error("could not reload TLS certificates; keeping the previous ones", "error", now)
		case k.current.Load() != before:
			log.Info("TLS certificates reloaded", "expires", k.Expires())
		}
		lastError = now
		k.warnIfExpiring(time.Now())
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// warnIfExpiring logs a warning if a certificate expires within expiryWarning, once for each set of
// loaded files.
func (k *Store) warnIfExpiring(now time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if expires := k.Expires(); !k.mu.warned && expires.Sub(now) < expiryWarning {
		k.mu.warned = true
		k.options.Log.Warn("a TLS certificate of the proxy expires soon", "expires", expires)
	}
}

// readFiles returns the contents of all files in this order: the certificate and key of each pair,
// the client CA, the CRL.
func (o *Options) readFiles() (all [][]byte, err error) {
	names := make([]string, 0, 2*len(o.Pairs)+2)
	for _, p := range o.Pairs {
		names = append(names, p.Certificate, p.Key)
	}
	if o.ClientCA != "" {
		names = append(names, o.ClientCA)
		if o.CRL != "" {
			names = append(names, o.CRL)
		}
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		all = append(all, text)
	}
	return all, nil
}

func equalContents(a, b [][]byte) bool {
	for i := range a {
		if len(a) != len(b) || !bytes.Equal(a[i], b[i]) {
			return false
		}
	}
	return len(a) == len(b)
}

// parse builds a state from the file contents that readFiles returned.
func (o *Options) parse(files [][]byte) (*state, error) {
	var certificates []tls.Certificate
	for i, p := range o.Pairs {
		c, err := tls.X509KeyPair(files[2*i], files[2*i+1])
		if err != nil {
			return nil, fmt.Errorf("certificate %s with key %s: %w", p.Certificate, p.Key, err)
		}
		certificates = append(certificates, c)
	}
	if len(certificates) == 0 {
		name, err := os.Hostname()
		if err != nil {
			name = "localhost"
		}
		c, err := NewSelfSigned(name)
		if err != nil {
			return nil, err
		}
		certificates = append(certificates, c)
	}
	s := &state{config: newTLSConfig(certificates), expires: certificates[0].Leaf.NotAfter}
	for _, c := range certificates {
		if c.Leaf.NotAfter.Before(s.expires) {
			s.expires = c.Leaf.NotAfter
		}
	}
	if o.ClientCA != "" {
		if err := o.verifyClients(s.config, files[2*len(o.Pairs):]); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// verifyClients makes the TLS configuration verify the certificates that clients present. The files
// argument holds the contents of the ClientCA file and, if there is one, of the CRL file.
func (o *Options) verifyClients(config *tls.Config, files [][]byte) (err error) {
	config.ClientAuth, config.ClientCAs = tls.VerifyClientCertIfGiven, x509.NewCertPool()
	if !config.ClientCAs.AppendCertsFromPEM(files[0]) {
		return fmt.Errorf("client CA %s: %w", o.ClientCA, errNoCertificate)
	}
	lists := new(CRLs)
	if o.CRL != "" {
		if lists, err = ParseCRLs(files[1]); err != nil {
			return fmt.Errorf("CRL %s: %w", o.CRL, err)
		}
	}
	if err := lists.add(files[0]); err != nil {
		return fmt.Errorf("client CA %s: %w", o.ClientCA, err)
	}
	// Unlike VerifyPeerCertificate, VerifyConnection is also called for a resumed session.
	config.VerifyConnection = func(c tls.ConnectionState) error { return lists.Verify(c.VerifiedChains, time.Now()) }
	return nil
}

var errNoCertificate = errors.New("the file contains no certificate")

// newTLSConfig returns the TLS configuration for client connections. Session tickets are disabled
// because libpq does not resume sessions, so certificates are verified on every connection.
func newTLSConfig(certificates []tls.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion:                  tls.VersionTLS12,
		NextProtos:                  []string{"postgresql"},
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true, // with dynamic sizing, a full buffer would be sent as four TLS records
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			return reactor.Show(hello, chooseCertificate(hello, certificates)), nil
		},
	}
}

// chooseCertificate returns the first certificate that the client supports, or else the first.
func chooseCertificate(hello *tls.ClientHelloInfo, certificates []tls.Certificate) *tls.Certificate {
	for i := range certificates {
		if len(certificates) > 1 && hello.SupportsCertificate(&certificates[i]) == nil {
			return &certificates[i]
		}
	}
	return &certificates[0]
}

// NewSelfSigned generates a self-signed certificate for the given host names and IP addresses. Clients
// cannot verify it unless they are given a copy. It still allows encryption, and SCRAM with channel
// binding authenticates it.
func NewSelfSigned(names ...string) (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: names[0]},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().AddDate(10, 0, 0),
		KeyUsage:     x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},

		IsCA: true, BasicConstraintsValid: true, // so that clients can use the certificate as their root CA
	}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}
