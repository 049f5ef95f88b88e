// Package certs keeps the certificates that the proxy shows, and takes up new files while
// connections go on.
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

// Pair names the files of a certificate, with those that lead from it to the root behind it,
// and of its key.
type Pair struct{ Certificate, Key string }

// Options are the files, all in PEM.
type Options struct {
	Pairs    []Pair // several: the first that fits the name that the client asks for, or else the first. None: one is made
	ClientCA string // whose certificates clients may come with; "": none are asked for
	CRL      string // revocation lists for those certificates; "": only those in ClientCA, if any
	Log      *slog.Logger
}

// Keeper has the certificates of a few files. All methods are for any goroutine.
type Keeper struct {
	options Options
	current atomic.Pointer[state]

	mu struct {
		sync.Mutex
		read   [][]byte // the files' contents when they were looked at last
		broken error    // what was wrong with them
		warned bool     // that a certificate expires soon
	}
}

// state is what the files held when they last belonged together. It never changes.
type state struct {
	config  *tls.Config
	expires time.Time
}

// Open reads the files.
func Open(o Options) (*Keeper, error) {
	if o.Log == nil {
		o.Log = slog.Default()
	}
	k := &Keeper{options: o}
	if err := k.Reload(); err != nil {
		return nil, err
	}
	return k, nil
}

// Config is for one connection of a client. It shows the certificates of this moment, and
// notes in the handshake which (reactor.Show).
func (k *Keeper) Config() *tls.Config { return k.current.Load().config }

// Genuine reports whether the certificates come from files, so that clients can know them. One
// that was made here proves nothing to them.
func (k *Keeper) Genuine() bool { return len(k.options.Pairs) > 0 }

// Expires is when the first of the certificates ends.
func (k *Keeper) Expires() time.Time { return k.current.Load().expires }

// Reload takes up what is new in the files. Connections that are there go on, and so do the old
// certificates where the new ones cannot be read or do not belong to their keys, which is the
// error.
func (k *Keeper) Reload() error {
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

// pollInterval is how often Watch looks at the files. They are compared by what is in them: a mounted
// secret of Kubernetes changes by its link.
const pollInterval = 10 * time.Second

// expiryWarning is how long before the end of a certificate its operator is warned.
const expiryWarning = 7 * 24 * time.Hour

// Watch looks at the files until ctx ends.
func (k *Keeper) Watch(ctx context.Context) {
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
			log.Error("the certificates stay as they are: the files cannot be used", "error", now)
		case k.current.Load() != before:
			log.Info("new certificates are taken up", "expires", k.Expires())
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

// warnIfExpiring tells once that a certificate is about to end.
func (k *Keeper) warnIfExpiring(now time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if expires := k.Expires(); !k.mu.warned && expires.Sub(now) < expiryWarning {
		k.mu.warned = true
		k.options.Log.Warn("a certificate for clients expires soon", "expires", expires)
	}
}

// readFiles reads all files in their order: certificate, key, and so on, the CA and the CRLs.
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

// parse makes a state of the files' contents.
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
		c, err := Make(name)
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

// verifyClients makes config verify the certificates that clients present. files are the contents
// of ClientCA and, if there is one, of CRL.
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
	// Unlike VerifyPeerCertificate, this is also called for a resumed session.
	config.VerifyConnection = func(c tls.ConnectionState) error { return lists.Verify(c.VerifiedChains, time.Now()) }
	return nil
}

var errNoCertificate = errors.New("there is no certificate in it")

// newTLSConfig is what clients get. libpq keeps no sessions, so there are no tickets, and
// certificates are looked at each time.
func newTLSConfig(certificates []tls.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion:                  tls.VersionTLS12,
		NextProtos:                  []string{"postgresql"},
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true, // else a full buffer goes out in four parts
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			return reactor.Show(hello, chooseCertificate(hello, certificates)), nil
		},
	}
}

// chooseCertificate returns the first certificate that the client can use, or else the first.
func chooseCertificate(hello *tls.ClientHelloInfo, certificates []tls.Certificate) *tls.Certificate {
	for i := range certificates {
		if len(certificates) > 1 && hello.SupportsCertificate(&certificates[i]) == nil {
			return &certificates[i]
		}
	}
	return &certificates[0]
}

// Make makes a certificate for names and addresses that is signed by itself, so that nobody knows
// it who was not given it. It encrypts all the same, and SCRAM with channel binding proves it.
func Make(names ...string) (tls.Certificate, error) {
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

		IsCA: true, BasicConstraintsValid: true, // so that it can be given to clients as their root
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
