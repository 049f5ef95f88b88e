package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
)

// Failover says who changes the leader of the database, and how.
type Failover struct {
	Mode       failover.Mode `mapstructure:"mode"`
	Timeout    time.Duration `mapstructure:"timeout"`
	Durability string        `mapstructure:"durability"` // async or sync
	MaxLost    ByteSize      `mapstructure:"max_lost_bytes"`
	RequireAll bool          `mapstructure:"require_all_followers"`
	Drain      time.Duration `mapstructure:"drain"`

	User         string `mapstructure:"user"` // "": monitor.user
	Password     string `mapstructure:"password"`
	PasswordFile string `mapstructure:"password_file"`
	Database     string `mapstructure:"database"` // "": monitor.database
	Record       bool   `mapstructure:"record"`

	Hooks   Hooks          `mapstructure:"hooks"`
	Patroni []PatroniAgent `mapstructure:"patroni"`

	PatroniCA string `mapstructure:"patroni_ca_file"` // "": the system's
}

// PatroniAgent says where the agent of Patroni beside a node answers.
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
}

func failoverDefaults() Failover {
	return Failover{
		Timeout: failover.DefaultTimeout, Durability: "async", MaxLost: 1 << 20, Drain: 10 * time.Second, Record: true,
		Hooks: Hooks{Timeout: 30 * time.Second},
	}
}

func (c *Config) checkFailover(found *Problems) {
	f := &c.Failover
	if f.Durability != "async" && f.Durability != "sync" {
		found.add("failover.durability", "want async or sync, not %q", f.Durability)
	}
	for key, d := range map[string]time.Duration{
		"failover.timeout": f.Timeout, "failover.drain": f.Drain, "failover.hooks.timeout": f.Hooks.Timeout,
	} {
		if d <= 0 {
			found.add(key, "must be more than 0, not %v", d)
		}
	}
	if len(f.Patroni) > 0 && f.Mode == failover.Promote {
		found.add("failover.patroni", "is for failover.mode observe: what Patroni leads nobody else may promote")
	}
	for i, a := range f.Patroni {
		if at := fmt.Sprintf("failover.patroni[%d]", i); !c.mayName(a.Node) {
			found.add(at+".node", "%q is not one of the nodes", a.Node)
		} else if u, err := url.Parse(a.URL); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			found.add(at+".url", "want http://host:port")
		}
	}
	if f.PatroniCA != "" {
		if _, err := LoadCertPool(f.PatroniCA); err != nil {
			found.add("failover.patroni_ca_file", "%v", err)
		}
	}
	if f.User == "" && f.Password != "" {
		found.add("failover.password", "there is no failover.user that it is for")
	}
}

// LoadCertPool reads those of authorities from a file.
func LoadCertPool(file string) (*x509.CertPool, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s holds no certificate in PEM", file)
	}
	return pool, nil
}

// NeedsFailover reports whether somebody has to say who leads: a decree is what the
// proxies of a cluster write under, and what a promotion begins with.
func (c *Config) NeedsFailover() bool { return c.NeedsElection() }

// startFailover begins to look after the leader.
func (p *Proxy) startFailover(c Config) {
	if !c.NeedsFailover() {
		return
	}
	f := &c.Failover
	o := failover.Options{
		Settings: failover.Settings{
			Mode: f.Mode, Timeout: f.Timeout, Sync: f.Durability == "sync", MaxLost: uint64(f.MaxLost),
			RequireAll: f.RequireAll, Drain: f.Drain,
		},
		Database: f.Database, NoRecord: !f.Record,
		Hooks: failover.Hooks{
			Suspect: f.Hooks.Suspect, Fence: f.Hooks.Fence, Promote: f.Hooks.Promote,
			Repoint: f.Hooks.Repoint, Rejoin: f.Hooks.Rejoin,
		},
		HookTimeout: f.Hooks.Timeout, Acknowledged: p.server.Acknowledged, Unplaced: p.server.Unplaced, Log: p.log,
	}
	for _, n := range p.board.View().Nodes {
		o.Nodes = append(o.Nodes, n.Address)
	}
	login := c.FailoverLogin(p.present().tls)
	o.User, o.Password, o.TLS = login.User, login.Password, login.TLS
	o.Rejects = func(address string) bool { return p.board.View().Rejects(address) }
	o.Watched = func(address string) (int64, bool) { return p.board.View().ServerAt(address) }
	o.Patroni = f.PatroniURLs()
	if o.Database == "" {
		o.Database = c.Monitor.Database
	}
	if f.PatroniCA != "" {
		o.PatroniCA, _ = LoadCertPool(f.PatroniCA) // checked when it was loaded
	}
	p.failover, p.mode = failover.New(p.election, o), f.Mode
	p.failover.Start()
}

// PatroniURLs are where those of Patroni answer, by the address of the node beside each.
func (c *Failover) PatroniURLs() map[string]string {
	all := make(map[string]string)
	for _, a := range c.Patroni {
		all[a.Node] = strings.TrimSuffix(a.URL, "/")
	}
	return all
}

// FailoverLogin is the monitor's, unless there is one of its own.
func (c *Config) FailoverLogin(tls *backend.TLS) failover.Login {
	if c.Failover.User == "" {
		return failover.Login{User: c.Monitor.User, Password: c.Monitor.Password, TLS: tls}
	}
	return failover.Login{User: c.Failover.User, Password: c.Failover.Password, TLS: tls}
}

func (p *Proxy) stopFailover() {
	if p.failover != nil {
		p.failover.Close()
	}
}

// failoverState is what `lsnproxy status` shows of it.
func (p *Proxy) failoverState() *admin.FailoverState {
	s := p.failover.Status()
	f := &admin.FailoverState{Coordinates: s.Coordinates, Phase: string(s.Phase), Blocked: s.Blocked, Why: s.Why, Remedy: s.Remedy}
	if s.Forecast.Known() {
		f.Forecast = (*admin.Forecast)(&s.Forecast)
	}
	for _, c := range s.Concerns {
		f.Concerns = append(f.Concerns, admin.Concern(c))
	}
	if !s.Maintenance.IsZero() {
		f.Maintenance = &s.Maintenance
	}
	return f
}

// switchover has the leader changed.
func (p *Proxy) switchover(ctx context.Context, to string) error {
	if p.stage.Load() == starting || p.failover == nil {
		return errors.New("this proxy does not promote: failover.mode is observe")
	}
	err := p.failover.Switchover(ctx, to)
	if errors.Is(err, election.ErrNotCoordinator) {
		return p.elsewhere()
	}
	return err
}

func switchoverCommand() *cobra.Command {
	var r Client
	to := ""
	cmd := &cobra.Command{
		Use:   "switchover [--to HOST:PORT] [--http HOST:PORT]",
		Short: "Have another server lead, without an error for anybody",
		Long: `Have another server lead. New transactions are held, running ones may finish, the
follower catches up and is promoted. The old leader has to be made a follower of the
new one on its host, by lsnproxy rejoin or by the hook of that name.

Any proxy may be asked; it passes the request on to the coordinator.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var s admin.Status
			if err := r.Call(http.MethodPost, "/switchover?to="+url.QueryEscape(to), nil); err != nil {
				return err
			}
			if err := r.Call(http.MethodGet, "/status", &s); err != nil {
				return err
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s leads on timeline %d\n", s.Cluster.Decree.Leader, s.Cluster.Decree.Timeline)
			return err
		},
	}
	cmd.Flags().StringVar(&to, "to", "", "the server that is to lead, `HOST:PORT` as in nodes (default: the one that is least behind)")
	addClientFlags(cmd, &r)
	return cmd
}
