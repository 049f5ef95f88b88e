package config

import (
	"encoding/base64"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
)

// Cluster is the cluster section: how this proxy finds the other proxies and elects a coordinator
// with them.
type Cluster struct {
	ID        string        `mapstructure:"id"`   // empty means the host name
	Bind      string        `mapstructure:"bind"` // empty means no cluster
	Advertise string        `mapstructure:"advertise"`
	Join      []string      `mapstructure:"join"`
	Key       string        `mapstructure:"key"` // base64
	KeyFile   string        `mapstructure:"key_file"`
	Label     string        `mapstructure:"label"`
	Data      string        `mapstructure:"data"`
	Voters    []string      `mapstructure:"voters"`
	Expect    int           `mapstructure:"expect"`
	Heartbeat time.Duration `mapstructure:"heartbeat"`
	Election  time.Duration `mapstructure:"election"`
	Lease     time.Duration `mapstructure:"lease"`
}

func clusterDefaults() Cluster {
	return Cluster{
		Label: "lsnproxy", Heartbeat: election.DefaultHeartbeat, Election: election.DefaultElection, Lease: election.DefaultLease,
	}
}

// MemberID returns cluster.id, or the host name if that key is not set.
func (c *Cluster) MemberID() string {
	if c.ID != "" {
		return c.ID
	}
	name, _ := os.Hostname() // validation rejects an empty ID
	return name
}

// ElectionOptions returns the options for package election, except those that only the running
// proxy can supply.
func (c *Cluster) ElectionOptions() election.Options {
	key, _ := base64.StdEncoding.DecodeString(c.Key) // validated by Load
	return election.Options{
		ID: c.MemberID(), Bind: c.Bind, Advertise: c.Advertise, Join: c.Join, Key: key, Label: c.Label,
		Dir: c.Data, Voters: c.Voters, Expect: c.Expect,
		Heartbeat: c.Heartbeat, Election: c.Election, Lease: c.Lease,
	}
}

func (c *Config) checkCluster(problems *Problems) {
	k := &c.Cluster
	address := func(key, value string, leastPort int) {
		if err := CheckAddress(value, leastPort); err != nil {
			problems.add(key, "%v", err)
		}
	}
	if k.Bind != "" {
		address("cluster.bind", k.Bind, 1)
	}
	if k.Advertise != "" {
		address("cluster.advertise", k.Advertise, 1)
	}
	for i, join := range k.Join {
		address(fmt.Sprintf("cluster.join[%d]", i), join, 1)
	}
	for i, id := range k.Voters {
		if id == "" || len(id) > election.MaxID {
			problems.add(fmt.Sprintf("cluster.voters[%d]", i), "must be 1 to %d bytes long", election.MaxID)
		} else if slices.Contains(k.Voters[:i], id) {
			problems.add(fmt.Sprintf("cluster.voters[%d]", i), "%s is listed twice", id)
		}
	}
	if _, err := base64.StdEncoding.DecodeString(k.Key); err != nil {
		problems.add("cluster.key", "want 16, 24 or 32 bytes in base64; generate a key with: openssl rand -base64 32")
	}
	if err := k.ElectionOptions().Check(); err != nil {
		problems.add("cluster", "%v", err)
	}
}

// clusterWarnings returns warnings about cluster settings that are valid but unsafe.
func (c *Config) clusterWarnings() (all []string) {
	k := &c.Cluster
	if k.Bind != "" && k.Key == "" && !IsLoopback(k.Bind) {
		all = append(all, "cluster.key: no key is set and cluster.bind is not a loopback address: "+
			"anyone who can reach "+k.Bind+" can choose the leader")
	}
	if k.Expect == 2 || len(k.Voters) == 2 {
		all = append(all, "cluster: two voters cannot tolerate a failure: "+
			"writes stop while either is unreachable; use three voters, or one")
	}
	return all
}

// NeedsElection reports whether the proxy is to take part in elections.
func (c *Config) NeedsElection() bool {
	return c.Cluster.Bind != "" || c.Failover.Mode == failover.Promote || len(c.Failover.Patroni) > 0
}
