package config

import (
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/session"
)

// PoolOverride is what a database or a user has instead of what the section
// pool says.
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

// applyTo returns p with what o says in the place of what p says.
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

// PoolFor is what holds for a user in a database: what is said of the user over
// what is said of the database over what is said of all. So are maxima counted
// for the database and for the user.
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

// PoolLimits is PoolFor as the pool wants it.
func (c *Config) PoolLimits(database, user string) pool.Limits {
	p, _, _ := c.PoolFor(database, user)
	return pool.Limits{
		Size: p.Size, Min: p.Min, Reserve: p.Reserve, Pressed: p.ReserveWait,
		Wait: p.Wait, Idle: p.Idle, Lifetime: p.Lifetime,
		OfDatabase: p.MaxDatabaseConnections, OfUser: p.MaxUserConnections,
	}
}

// serverDatabaseName is what the servers call a database, if that is another name.
func (c *Config) serverDatabaseName(database string) string {
	d, _ := c.FindDatabase(database)
	return d.DBName
}

// SessionPolicy is PoolFor and readsFor as the sessions want them.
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

// checkPools finds the limits that make no sense, each where it is written.
func (c *Config) checkPools(problems *Problems) {
	p := &c.Pool
	all := PoolOverride{
		Size: &p.Size, Min: &p.Min, Reserve: &p.Reserve, ReserveWait: &p.ReserveWait, Wait: &p.Wait, Idle: &p.Idle, Lifetime: &p.Lifetime,
	}
	all.check("pool", *p, problems)
	checkAtLeast(problems, "pool.max_database_connections", 0, &p.MaxDatabaseConnections)
	checkAtLeast(problems, "pool.max_user_connections", 0, &p.MaxUserConnections)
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

// check finds what makes no sense of the values that stand in one section, over p.
func (o PoolOverride) check(at string, p Pool, problems *Problems) {
	checkAtLeast(problems, at+".size", 1, o.Size)
	checkAtLeast(problems, at+".min", 0, o.Min)
	checkAtLeast(problems, at+".reserve", 0, o.Reserve)
	checkNotNegative(problems, at+".reserve_wait", o.ReserveWait)
	checkNotNegative(problems, at+".idle", o.Idle)
	checkNotNegative(problems, at+".lifetime", o.Lifetime)
	if o.Wait != nil && *o.Wait <= 0 {
		problems.add(at+".wait", "must be more than 0, not %v", *o.Wait)
	}
	key := at + ".min"
	switch p = o.applyTo(p); {
	case p.Size < 1 || p.Min < 0: // which is told already
		return
	case p.Min <= p.Size || o.Min == nil && o.Size == nil:
		return
	case o.Min == nil:
		key = at + ".size"
	}
	problems.add(key, "%d connections are to be kept open, but at most %d may be", p.Min, p.Size)
}

// checkAtLeast finds a number that is too small; nil is none.
func checkAtLeast(problems *Problems, key string, least int, n *int) {
	if n != nil && *n < least {
		problems.add(key, "must be at least %d, not %d", least, *n)
	}
}

// checkNotNegative finds a time below 0; nil is none.
func checkNotNegative(problems *Problems, key string, d *time.Duration) {
	if d != nil && *d < 0 {
		problems.add(key, "must not be negative: %v", *d)
	}
}
