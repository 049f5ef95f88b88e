package config

import (
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/session"
)

// PoolOverride holds the pool settings of one database or user. A nil field inherits its value.
type PoolOverride struct {
	Mode        *session.Mode  `mapstructure:"mode"`
	Size        *int           `mapstructure:"size"`
	Min         *int           `mapstructure:"min"`
	Reserve     *int           `mapstructure:"reserve"`
	ReserveWait *time.Duration `mapstructure:"reserve_wait"`
	Wait        *time.Duration `mapstructure:"wait"`
	Idle        *time.Duration `mapstructure:"idle"`
	Lifetime    *time.Duration `mapstructure:"lifetime"`
}

// applyTo returns p with the fields that are set in o replaced.
func (o PoolOverride) applyTo(p Pool) Pool {
	overrideIfSet(&p.Mode, o.Mode)
	overrideIfSet(&p.Size, o.Size)
	overrideIfSet(&p.Min, o.Min)
	overrideIfSet(&p.Reserve, o.Reserve)
	overrideIfSet(&p.ReserveWait, o.ReserveWait)
	overrideIfSet(&p.Wait, o.Wait)
	overrideIfSet(&p.Idle, o.Idle)
	overrideIfSet(&p.Lifetime, o.Lifetime)
	return p
}

func overrideIfSet[T any](value, by *T) {
	if by != nil {
		*value = *by
	}
}

// PoolFor returns the effective pool settings and client limits for a user in a database. The
// user's settings override the database's, which override the global ones.
func (c *Config) PoolFor(database, user string) (p Pool, clientsOfDatabase, clientsOfUser int) {
	p, clientsOfDatabase, clientsOfUser = c.Pool, c.MaxDatabaseClients, c.MaxUserClients
	d, _ := c.FindDatabase(database)
	p = d.Pool.applyTo(p)
	overrideIfSet(&p.MaxDatabaseConnections, d.MaxConnections)
	overrideIfSet(&clientsOfDatabase, d.MaxClients)
	for _, u := range c.Users {
		if u.Name == user {
			p = u.Pool.applyTo(p)
			overrideIfSet(&p.MaxUserConnections, u.MaxConnections)
			overrideIfSet(&clientsOfUser, u.MaxClients)
		}
	}
	return p, clientsOfDatabase, clientsOfUser
}

// PoolLimits returns the result of PoolFor as limits for package pool.
func (c *Config) PoolLimits(database, user string) pool.Limits {
	p, _, _ := c.PoolFor(database, user)
	return pool.Limits{
		Size: p.Size, Min: p.Min, Reserve: p.Reserve, Pressed: p.ReserveWait,
		Wait: p.Wait, Idle: p.Idle, Lifetime: p.Lifetime,
		OfDatabase: p.MaxDatabaseConnections, OfUser: p.MaxUserConnections, FallbackShare: p.FallbackShare,
	}
}

// serverDatabaseName returns the dbname of a database's entry, or "" if the servers use the same
// name as clients.
func (c *Config) serverDatabaseName(database string) string {
	d, _ := c.FindDatabase(database)
	return d.DBName
}

// SessionPolicy returns the effective settings for the sessions of a user in a database.
func (c *Config) SessionPolicy(database, user string) session.Policy {
	p, ofDatabase, ofUser := c.PoolFor(database, user)
	d, listed := c.FindDatabase(database)
	all := session.Policy{
		Mode: p.Mode, DBName: d.DBName, OfDatabase: ofDatabase, OfUser: ofUser,
		Unlisted: c.Auth.ListedDatabasesOnly && !listed, ListedUsersOnly: d.ListedUsersOnly, ReadOnly: d.ReadOnly,
		ServerUser: d.User, ServerPassword: d.Password,
	}
	of := c.readsFor(database, user)
	if reads := of.Policy(); reads != c.Reads.Policy() {
		all.Reads = new(reads)
	}
	return all
}

// checkPools validates the global, per-database and per-user pool settings and client limits.
func (c *Config) checkPools(problems *Problems) {
	p := &c.Pool
	all := PoolOverride{
		Size: &p.Size, Min: &p.Min, Reserve: &p.Reserve, ReserveWait: &p.ReserveWait, Wait: &p.Wait, Idle: &p.Idle, Lifetime: &p.Lifetime,
	}
	all.check("pool", *p, problems)
	checkAtLeast(problems, "pool.max_database_connections", 0, &p.MaxDatabaseConnections)
	checkAtLeast(problems, "pool.max_user_connections", 0, &p.MaxUserConnections)
	if p.FallbackShare < 1 || p.FallbackShare > 100 {
		problems.add("pool.fallback_share", "must be a percentage from 1 to 100, not %d", p.FallbackShare)
	}
	checkAtLeast(problems, "max_database_clients", 0, &c.MaxDatabaseClients)
	checkAtLeast(problems, "max_user_clients", 0, &c.MaxUserClients)
	for i, d := range c.Databases {
		at := fmt.Sprintf("databases[%d]", i)
		d.Pool.check(at+".pool", *p, problems)
		checkAtLeast(problems, at+".max_connections", 0, d.MaxConnections)
		checkAtLeast(problems, at+".max_clients", 0, d.MaxClients)
	}
	for i, u := range c.Users {
		at := fmt.Sprintf("users[%d]", i)
		u.Pool.check(at+".pool", *p, problems)
		checkAtLeast(problems, at+".max_connections", 0, u.MaxConnections)
		checkAtLeast(problems, at+".max_clients", 0, u.MaxClients)
	}
}

// check validates a pool section. The argument at is the section's key path, and p holds the values
// that the section inherits.
func (o PoolOverride) check(at string, p Pool, problems *Problems) {
	checkAtLeast(problems, at+".size", 1, o.Size)
	checkAtLeast(problems, at+".min", 0, o.Min)
	checkAtLeast(problems, at+".reserve", 0, o.Reserve)
	checkNotNegative(problems, at+".reserve_wait", o.ReserveWait)
	checkNotNegative(problems, at+".idle", o.Idle)
	checkNotNegative(problems, at+".lifetime", o.Lifetime)
	if o.Wait != nil && *o.Wait <= 0 {
		problems.add(at+".wait", "must be greater than 0, not %v", *o.Wait)
	}
	key := at + ".min"
	switch p = o.applyTo(p); {
	case p.Size < 1 || p.Min < 0: // already reported
		return
	case p.Min <= p.Size || o.Min == nil && o.Size == nil:
		return
	case o.Min == nil:
		key = at + ".size"
	}
	problems.add(key, "the minimum pool size (%d) exceeds the pool size (%d)", p.Min, p.Size)
}

// checkAtLeast reports a problem if n is set and is less than the given minimum.
func checkAtLeast(problems *Problems, key string, least int, n *int) {
	if n != nil && *n < least {
		problems.add(key, "must be at least %d, not %d", least, *n)
	}
}

// checkNotNegative reports a problem if d is set and negative.
func checkNotNegative(problems *Problems, key string, d *time.Duration) {
	if d != nil && *d < 0 {
		problems.add(key, "must not be negative: %v", *d)
	}
}
