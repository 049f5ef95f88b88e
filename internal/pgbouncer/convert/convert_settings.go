package convert

import (
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/pgbouncer"
)

// convertValue converts one value. An invalid value makes the conversion fail.
func (c *conversion) convertValue(what, value string, how config.KeyMapping) (converted any, ok bool) {
	converted, err := how.Convert(pgbouncer.Unquote(value))
	if _, harmless := errors.AsType[config.HarmlessError](err); harmless {
		c.addNote(what, err.Error())
	} else if err != nil {
		c.addRefusal(what, err.Error())
	}
	return converted, err == nil
}

// convertPlainSettings converts the settings that become one key each.
func (c *conversion) convertPlainSettings() {
	for _, s := range config.PgBouncerSettings {
		value, isSet := c.consumeSetting(s.Name)
		if !isSet {
			if value = s.Default; value == "" {
				continue
			}
		}
		if converted, ok := c.convertValue(s.Name+" = "+value, value, s.KeyMapping); ok {
			c.setOutputKey(s.Key, converted)
		}
	}
}

// checkRemainingSettings examines the PgBouncer settings that have not been converted. It refuses
// each one, unless the setting is known not to affect who can log in or write.
func (c *conversion) checkRemainingSettings() {
	for _, key := range []string{"server_reset_query", "server_check_query"} {
		if sql, _ := c.consumeSetting(key); sql != "<empty>" {
			c.checkSQL(key, sql)
		}
	}
	if value, isSet := c.consumeSetting("disable_pqexec"); isSet {
		if n, err := config.ParsePgBouncerInt(value); err != nil || n != 0 {
			c.addRefusal("disable_pqexec = "+value, "lsnproxy cannot disable the simple query protocol")
		}
	}
	for _, key := range sortedNames(c.remaining) {
		c.checkUnconverted(key, key, c.remaining[key])
	}
	if c.from.Peers > 0 {
		c.addNote("[peers]", "proxies that share a cluster section forward cancel requests to each other")
	}
}

// checkUnconverted looks up a setting or parameter in config.PgBouncerNotes and refuses an unknown
// name. The value of an unknown name is not printed, because it may be a password.
func (c *conversion) checkUnconverted(what, key, value string) {
	switch why, known := config.PgBouncerNotes[key]; {
	case !known:
		c.addRefusal(what, "convert does not know this name, so it cannot tell how it affects access; correct or remove it")
	case why != "" && value != "":
		c.addNote(what+" = "+value, why)
	}
}

var (
	// resetSQL matches statements that add no state to a session.
	resetSQL = regexp.MustCompile(`(?i)^(|select\s+\d+|select\s+(now|version|pg_advisory_unlock_all)\(\)|(reset|deallocate|close)\s+all|` +
		`discard\s+(all|plans|sequences|temp|temporary)|unlisten\s+\*|set\s+session\s+authorization\s+default|rollback|abort)$`)
	// tuningSQL matches a SET that changes neither privileges nor name resolution.
	tuningSQL = regexp.MustCompile(`(?i)^set\s+(session\s+)?(time\s+zone|timezone|names|client_encoding|datestyle|application_name|extra_float_digits|jit|work_mem|` +
		`statement_timeout|lock_timeout|idle_in_transaction_session_timeout)(\s*=\s*|\s+to\s+|\s+)([\w.-]+|'[\w ,./+:-]*')$`)
)

// checkSQL examines SQL that PgBouncer runs on server connections and lsnproxy does not.
func (c *conversion) checkSQL(what, sql string) {
	for statement := range strings.SplitSeq(sql, ";") {
		switch statement = strings.TrimSpace(statement); {
		case resetSQL.MatchString(statement):
		case tuningSQL.MatchString(statement):
			c.addNote(what, "lsnproxy does not run "+statement+"; use ALTER DATABASE ... SET or ALTER ROLE ... SET")
		default:
			c.addRefusal(what, "lsnproxy does not run this SQL, which may restrict what sessions can do; "+
				"replace it with ALTER DATABASE ... SET or ALTER ROLE ... SET, and remove it")
			return
		}
	}
}

func sortedNames(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }
