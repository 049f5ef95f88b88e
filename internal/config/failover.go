package config

import (
	"crypto/x509"
	"fmt"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/failover"
)

// Failover is the failover section: whether and how the proxy promotes a new leader.
type Failover struct {
	Mode       failover.Mode `mapstructure:"mode"`
	Timeout    time.Duration `mapstructure:"timeout"`
	Durability string        `mapstructure:"durability"` // async or sync
	MaxLost    ByteSize      `mapstructure:"max_lost_bytes"`
	RequireAll bool          `mapstructure:"require_all_followers"`
	Drain      time.Duration `mapstructure:"drain"`

	RequireStandby bool           `mapstructure:"require_standby"`
	Priorities     []NodePriority `mapstructure:"priorities"`
	Limit          FailoverLimit  `mapstructure:"limit"`

	User         string `mapstructure:"user"` // empty means monitor.user
	Password     string `mapstructure:"password"`
	PasswordFile string `mapstructure:"password_file"`
	Database     string `mapstructure:"database"` // empty means monitor.database
	Record       bool   `mapstructure:"record"`

	Hooks   Hooks          `mapstructure:"hooks"`
	Patroni []PatroniAgent `mapstructure:"patroni"`

	PatroniCA string `mapstructure:"patroni_ca_file"` // empty means the system's CAs
}

// PatroniAgent is the URL of the Patroni REST API that manages a node.
type PatroniAgent struct {
	Node string `mapstructure:"node"`
	URL  string `mapstructure:"url"`
}

type Hooks struct {
	Suspect Command       `mapstructure:"suspect"`
	Fence   Command       `mapstructure:"fence"`
	Promote Command       `mapstructure:"promote"`
	Repoint Command       `mapstructure:"repoint"`
	Rejoin  Command       `mapstructure:"rejoin"`
	Timeout time.Duration `mapstructure:"timeout"`

	FenceRequired bool `mapstructure:"fence_required"`
}

func failoverDefaults() Failover {
	return Failover{
		Timeout: failover.DefaultTimeout, Durability: "async", MaxLost: 1 << 20, Drain: 10 * time.Second, Record: true,
		Hooks: Hooks{Timeout: 30 * time.Second}, RequireStandby: true,
		Limit: FailoverLimit{Count: 3, Window: 5 * time.Minute, Delay: 30 * time.Second},
	}
}

func (c *Config) checkFailover(problems *Problems) {
	f := &c.Failover
	if f.Durability != "async" && f.Durability != "sync" {
		problems.add("failover.durability", "want async or sync, not %q", f.Durability)
	}
	for key, d := range map[string]time.Duration{
		"failover.timeout": f.Timeout, "failover.drain": f.Drain, "failover.hooks.timeout": f.Hooks.Timeout,
		"failover.limit.window": f.Limit.Window, "failover.limit.delay": f.Limit.Delay,
	} {
		if d <= 0 {
			problems.add(key, "must be greater than 0, not %v", d)
		}
	}
	c.checkFailoverChoice(problems)
	if len(f.Patroni) > 0 && f.Mode == failover.Promote {
		problems.add("failover.patroni", "requires failover.mode observe: only Patroni may promote the servers that it manages")
	}
	for i, a := range f.Patroni {
		if at := fmt.Sprintf("failover.patroni[%d]", i); !c.mayBeNode(a.Node) {
			problems.add(at+".node", "%q is not listed in nodes", a.Node)
		} else if u, err := url.Parse(a.URL); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			problems.add(at+".url", "want http://host:port")
		}
	}
	if f.PatroniCA != "" {
		if _, err := LoadCertPool(f.PatroniCA); err != nil {
			problems.add("failover.patroni_ca_file", "%v", err)
		}
	}
	if f.User == "" && f.Password != "" {
		problems.add("failover.password", "requires failover.user")
	}
}

// LoadCertPool reads CA certificates from a PEM file. It fails if the file contains none.
func LoadCertPool(file string) (*x509.CertPool, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no PEM certificate", file)
	}
	return pool, nil
}

// NeedsFailover reports whether the proxy must run the failover logic. That logic maintains the
// leader record. Clustered proxies need the record in order to write, and a promotion begins with a
// change to it.
func (c *Config) NeedsFailover() bool { return c.NeedsElection() }

// PatroniURLs returns the URLs of the Patroni agents by node address.
func (c *Failover) PatroniURLs() map[string]string {
	all := make(map[string]string)
	for _, a := range c.Patroni {
		all[a.Node] = strings.TrimSuffix(a.URL, "/")
	}
	return all
}

// FailoverLogin returns the credentials for failover: failover.user if it is set, and otherwise
// monitor.user.
func (c *Config) FailoverLogin(tls *backend.TLS) failover.Login {
	if c.Failover.User == "" {
		return failover.Login{User: c.Monitor.User, Password: c.Monitor.Password, TLS: tls}
	}
	return failover.Login{User: c.Failover.User, Password: c.Failover.Password, TLS: tls}
}
