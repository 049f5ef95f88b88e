package convert

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/pgbouncer"
)

// convertDatabases writes an entry for every database that clients may use.
func (c *conversion) convertDatabases() {
	list := &yaml.Node{Kind: yaml.SequenceNode}
	for _, d := range c.from.Databases {
		what, user := "database "+d.Name, d.Parameters["user"]
		switch {
		case d.Name == config.PgBouncerConsole:
			c.addRefusal(what, "this name is reserved for the console; remove the entry")
			continue
		case c.access.authType == "any" && user == "":
			c.addRefusal(what, "with auth_type = any PgBouncer refuses all clients of an entry without user=; add it or remove the entry")
			continue
		}
		entry := appendEntry(list, d.Name)
		if name := d.Parameters["dbname"]; name != "" && name != d.Name {
			appendKey(entry, "dbname", name)
		}
		if user != "" {
			c.convertForcedUser(entry, d)
		}
		if c.readOnly[d.Name] {
			appendKey(entry, "read_only", true)
		}
		if c.access.lookupUser(d) != "" && c.access.listedUsersOnly {
			appendKey(entry, "listed_users_only", false)
		}
		c.checkSQL(what+": connect_query", d.Parameters["connect_query"])
		c.convertParameters(entry, what, d, "host", "port", "dbname", "user", "password", "auth_user", "auth_dbname", "auth_query", "connect_query")
	}
	c.setOutputKey("databases", list)
}

func (c *conversion) convertForcedUser(entry *yaml.Node, d pgbouncer.Entry) {
	what, user, password := "database "+d.Name, d.Parameters["user"], d.Parameters["password"]
	appendKey(entry, "user", user)
	if password != "" {
		appendKey(entry, "password", password)
		c.addNote(what, "its password is in the output; restrict the permissions of the file, or use password_file")
	}
	if passwordKind(password) == auth.SCRAM {
		c.addRefusal(what, "password= is a SCRAM secret, which cannot log in to a server; give the plain password")
	}
}

// convertUsers converts the section [users].
func (c *conversion) convertUsers() {
	list := &yaml.Node{Kind: yaml.SequenceNode}
	for _, u := range c.from.Users {
		what := "user " + u.Name
		// In lsnproxy, an entry in the users section would make this a listed user, who could then
		// log in.
		if _, listed := c.access.secrets[u.Name]; !listed && c.access.listedUsersOnly {
			if c.access.passwordless {
				c.addRefusal(what, "it is in [users] but not in auth_file, and only older versions of PgBouncer admit it; add it to auth_file or remove it")
			} else if c.access.looksUp {
				c.addNote(what, "its pool settings are left out, because an entry in users would admit it where only the users of auth_file may log in")
				c.convertParameters(&yaml.Node{}, what, u)
				continue
			}
		}
		c.convertParameters(appendEntry(list, u.Name), what, u)
	}
	if len(list.Content) > 0 {
		c.setOutputKey("users", list)
	}
}

func appendEntry(list *yaml.Node, name string) *yaml.Node {
	entry := &yaml.Node{Kind: yaml.MappingNode}
	appendKey(entry, "name", name)
	list.Content = append(list.Content, entry)
	return entry
}

// convertParameters converts the parameters of a database or user that other steps have not handled.
func (c *conversion) convertParameters(entry *yaml.Node, what string, from pgbouncer.Entry, handled ...string) {
	written := make(map[string]bool)
	for _, key := range sortedNames(from.Parameters) {
		value := from.Parameters[key]
		p, known := config.PgBouncerParameters[key]
		if slices.Contains(handled, key) {
			continue
		}
		if !known {
			c.checkUnconverted(what+": "+key, key, value)
			continue
		}
		if n, err := strconv.Atoi(value); err == nil { // parameters are decimal, also with a leading 0
			value = strconv.Itoa(n)
		}
		converted, ok := c.convertValue(fmt.Sprintf("%s: %s=%s", what, key, value), value, p)
		if written[p.Key] {
			c.addRefusal(what+": "+key, "another parameter of this entry sets the same limit; remove one")
		} else if inner, inPool := strings.CutPrefix(p.Key, "pool."); ok && inPool {
			appendKey(ensureSection(entry, "pool"), inner, converted)
		} else if ok {
			appendKey(entry, p.Key, converted)
		}
		written[p.Key] = true
	}
}
