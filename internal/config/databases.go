package config

import (
	"fmt"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// anyDatabase is the name of the entry for all databases that have none of their own.
const anyDatabase = "*"

// FindDatabase returns the entry that applies to the name that a client asks for. Without one it
// returns an empty entry, which overrides nothing.
func (c *Config) FindDatabase(name string) (entry Database, listed bool) {
	for i := range c.Databases {
		switch d := &c.Databases[i]; {
		case d.Name == name:
			return *d, true
		case d.Name == anyDatabase && name != "":
			entry, listed = *d, true
		}
	}
	return entry, listed
}

// maxRoleName is the length at which PostgreSQL truncates a role's name.
const maxRoleName = 63

// checkForcedUsers validates the user and password keys of the entries in databases.
func (c *Config) checkForcedUsers(problems *Problems) {
	for i, d := range c.Databases {
		at := fmt.Sprintf("databases[%d].", i)
		if d.User == "" && d.Password+d.PasswordFile != "" {
			problems.add(at+"user", "must be set if a password is set")
		}
		if len(d.User) > maxRoleName {
			problems.add(at+"user", "a role name must be at most %d bytes long", maxRoleName)
		}
		if v, err := auth.ParseVerifier(d.Password); err != nil || v.Method() == auth.SCRAM {
			problems.add(at+"password", "want the password or its md5 hash; a SCRAM verifier cannot be used to log in")
		}
	}
}
