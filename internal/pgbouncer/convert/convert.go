package convert

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/lsnproxy/lsnproxy/internal/pgbouncer"
)

// Options are the arguments and flags of "lsnproxy convert".
type Options struct {
	File, Userlist      string
	Leader              []string
	MonitorUser         string
	MonitorPasswordFile string
	Force               bool
}

// Run converts a PgBouncer configuration. It writes the result to the first writer, and its notes
// and refusals to the second.
func Run(out, messages io.Writer, o Options) error {
	text, err := os.ReadFile(o.File)
	if err != nil {
		return err
	}
	from, err := pgbouncer.Parse(text, func(name string) ([]byte, error) { return os.ReadFile(o.resolvePath(name)) })
	if err != nil {
		return fmt.Errorf("%s: %w", o.File, err)
	}
	c := conversion{options: o, from: from, remaining: maps.Clone(from.Settings), root: yaml.Node{Kind: yaml.MappingNode}}
	c.convertServers()
	c.convertListeners()
	c.convertClientTLS()
	c.convertServerTLS()
	c.convertAuth()
	c.convertPlainSettings()
	c.convertDatabases()
	c.convertUsers()
	c.checkRemainingSettings()

	refused := len(c.refusals) > 0 && !o.Force
	if _, err := io.WriteString(messages, c.formatFindings("", !refused)); err != nil {
		return err
	}
	if !refused {
		return c.write(out)
	}
	if !isTerminal(out) { // so that a redirected output file explains why it has no configuration
		if _, err := io.WriteString(out, c.formatFindings("# ", false)); err != nil {
			return err
		}
	}
	return fmt.Errorf("%s was not converted; --force prints a draft to finish by hand", o.File)
}

func isTerminal(w io.Writer) bool {
	file, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// resolvePath returns the absolute path of a file that the configuration names. PgBouncer resolves
// a relative path in its working directory, which is often the directory of pgbouncer.ini.
func (o Options) resolvePath(name string) string {
	if _, err := os.Stat(name); errors.Is(err, os.ErrNotExist) && !filepath.IsAbs(name) {
		name = filepath.Join(filepath.Dir(o.File), name)
	}
	return absolutePath(name)
}

func absolutePath(name string) string {
	if absolute, err := filepath.Abs(name); err == nil {
		return absolute
	}
	return name
}

// conversion is the state of one run of convert.
type conversion struct {
	options   Options
	from      *pgbouncer.Config
	remaining map[string]string // the PgBouncer settings that have not been converted yet
	root      yaml.Node         // the output

	readOnly map[string]bool  // for each entry of [databases], whether it is read-only
	rules    []map[string]any // auth.rules
	access   bouncerAccess

	refusals []string // differences that change who can log in or write
	notes    []string // other differences
}

func (c *conversion) addRefusal(what, why string) { c.refusals = append(c.refusals, what+": "+why) }

func (c *conversion) addNote(what, why string) { c.notes = append(c.notes, what+": "+why) }

// consumeSetting returns a setting and marks it as handled.
func (c *conversion) consumeSetting(key string) (value string, isSet bool) {
	delete(c.remaining, key)
	value, isSet = c.from.Settings[key]
	return value, isSet
}

// consumeTextSetting returns a setting whose value is free text.
func (c *conversion) consumeTextSetting(key, fallback string) string {
	value, isSet := c.consumeSetting(key)
	if !isSet {
		return fallback
	}
	if pgbouncer.Unquote(value) != value {
		c.addRefusal(key+" = "+value, "PgBouncer reads quotes and no-break spaces as part of the value; remove them")
	}
	return value
}

// consumePathSetting returns a setting that names a file, as an absolute path.
func (c *conversion) consumePathSetting(key string) string {
	if name := c.consumeTextSetting(key, ""); name != "" {
		return c.options.resolvePath(name)
	}
	return ""
}

// consumeKeywordSetting returns a setting that must be one of the keywords, in any case. The first keyword
// is PgBouncer's default.
func (c *conversion) consumeKeywordSetting(key string, keywords ...string) string {
	value, isSet := c.consumeSetting(key)
	if word := strings.ToLower(pgbouncer.Unquote(value)); slices.Contains(keywords, word) {
		return word
	}
	if isSet {
		c.addRefusal(key+" = "+value, "want one of "+strings.Join(keywords, ", "))
	}
	return keywords[0]
}

// splitList returns the distinct items of a list separated by commas or white space.
func splitList(list string) (all []string) {
	for _, item := range strings.FieldsFunc(list, func(r rune) bool { return strings.ContainsRune(", \t\v\f\r", r) }) {
		if !slices.Contains(all, item) {
			all = append(all, item)
		}
	}
	return all
}
