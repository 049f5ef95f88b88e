package config

import (
	"fmt"

	"github.com/lsnproxy/lsnproxy/session"
)

// Timeouts returns the timeouts of all clients whose user has none of its own.
func (c *Config) Timeouts() session.Timeouts {
	return session.Timeouts{Query: c.QueryTimeout, IdleTransaction: c.IdleTransactionTimeout, ClientIdle: c.ClientIdleTimeout}
}

// UserTimeouts returns the effective timeouts of the users that override a global one.
func (c *Config) UserTimeouts() map[string]session.Timeouts {
	all := make(map[string]session.Timeouts)
	for _, u := range c.Users {
		t := c.Timeouts()
		overrideIfSet(&t.Query, u.QueryTimeout)
		overrideIfSet(&t.IdleTransaction, u.IdleTransactionTimeout)
		overrideIfSet(&t.ClientIdle, u.ClientIdleTimeout)
		if t != c.Timeouts() {
			all[u.Name] = t
		}
	}
	return all
}

// checkTimeouts validates the global and per-user timeouts of clients.
func (c *Config) checkTimeouts(problems *Problems) {
	checkNotNegative(problems, "query_timeout", &c.QueryTimeout)
	checkNotNegative(problems, "idle_transaction_timeout", &c.IdleTransactionTimeout)
	checkNotNegative(problems, "client_idle_timeout", &c.ClientIdleTimeout)
	for i, u := range c.Users {
		at := fmt.Sprintf("users[%d].", i)
		checkNotNegative(problems, at+"query_timeout", u.QueryTimeout)
		checkNotNegative(problems, at+"idle_transaction_timeout", u.IdleTransactionTimeout)
		checkNotNegative(problems, at+"client_idle_timeout", u.ClientIdleTimeout)
	}
}

// convertUserTimeout converts a timeout of an entry in PgBouncer's [users] section, where 0 selects
// the global value.
func convertUserTimeout(text string) (any, error) {
	d, err := convertSeconds(text)
	if d == "0s" {
		return nil, HarmlessError("the global timeout applies to this user")
	}
	return d, err
}
