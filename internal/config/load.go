package config

import (
	"encoding"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/viper"

	"github.com/lsnproxy/lsnproxy/internal/placement"
)

// Source lists the inputs of a configuration. In order of increasing precedence they are the
// defaults, the file, the environment, Overrides and Nodes.
type Source struct {
	File      string   // path of the YAML file; empty means no file
	Text      []byte   // content of File; nil until read
	Overrides []string // KEY=VALUE, as for --set
	Nodes     []string // if not empty, replaces the key nodes

	NodesFromCaller bool // the caller fills in the nodes later, so configuring any is an error

	DefaultHost string // host of the default listen addresses; empty means loopback
}

// ReadFile returns s with Text read from File. It does nothing if there is no file or Text is
// already set.
func (s Source) ReadFile() (Source, error) {
	if s.File == "" || s.Text != nil {
		return s, nil
	}
	text, err := os.ReadFile(s.File)
	s.Text = append([]byte{}, text...) // non-nil even for an empty file
	return s, err
}

// Problem is a validation error for one configuration key.
type Problem struct{ Key, Message string }

func (p Problem) Error() string { return p.Key + ": " + p.Message }

// Problems is the list of all validation errors of a configuration.
type Problems struct {
	Origin string
	List   []Problem
}

// add records an error for a key. Only the first error of a key is kept, because later ones usually
// follow from the first.
func (p *Problems) add(key, format string, args ...any) {
	if slices.ContainsFunc(p.List, func(x Problem) bool { return x.Key == key }) {
		return
	}
	p.List = append(p.List, Problem{key, fmt.Sprintf(format, args...)})
}

func (p *Problems) Error() string {
	var b strings.Builder
	b.WriteString(p.Origin + ": " + formatCount(len(p.List), "error"))
	for _, x := range p.List {
		b.WriteString("\n  " + x.Error())
	}
	return b.String()
}

// keyDelimiter separates the parts of a key path inside Viper. With the default delimiter, a dot,
// Viper would split a YAML key that contains a dot.
const keyDelimiter = "::"

// Load reads and validates a configuration. The error is a *Problems with all validation errors,
// unless the file cannot be read or parsed at all.
func Load(s Source) (Config, error) {
	c := DefaultsFor(s.DefaultHost)
	v := viper.NewWithOptions(viper.KeyDelimiter(keyDelimiter))
	v.SetConfigType("yaml")
	problems := Problems{Origin: "configuration"}
	if s.File != "" {
		problems.Origin = s.File
		s, err := s.ReadFile()
		if err != nil {
			return c, err
		}
		values, err := parseYAML(s.Text)
		if err == nil {
			err = v.MergeConfigMap(expandLists(values, ""))
		}
		if err != nil {
			return c, fmt.Errorf("%s: %w", s.File, err)
		}
	}
	s.applyOverrides(v, &problems)
	checkUnknownKeys(v, &problems)
	if err := v.Unmarshal(&c, viper.DecodeHook(decodeValue)); err != nil {
		addDecodeErrors(err, &problems)
	}
	c.readPasswords(&problems)
	c.normalizeAddresses()
	if c.Test.IgnorePositions && c.Reads.Consistency == placement.LevelAuto {
		// level auto would still query the leader for LSNs and read its WAL, so use level session
		// instead
		c.Reads.Consistency = placement.LevelSession
	}
	c.Validate(&problems)
	if s.NodesFromCaller == (len(c.Nodes) > 0) {
		what := "no servers are configured: list them as host:port, in any order"
		if s.NodesFromCaller {
			what = "cannot be set for this command"
		}
		problems.add("nodes", "%s", what)
	}
	for i := range problems.List {
		if x := &problems.List[i]; s.isFromEnvironment(x.Key) {
			x.Message += " (from " + envVarName(x.Key) + " in the environment)"
		}
	}
	if len(problems.List) > 0 {
		slices.SortStableFunc(problems.List, func(a, b Problem) int { return strings.Compare(a.Key, b.Key) })
		return c, &problems
	}
	return c, nil
}

// AllOverrides returns the KEY=VALUE settings from the environment, followed by Overrides, which
// take precedence.
func (s Source) AllOverrides() []string { return append(overridesFromEnv(), s.Overrides...) }

// applyOverrides applies the environment and the flags on top of the values from the file.
func (s Source) applyOverrides(v *viper.Viper, problems *Problems) {
	for _, setting := range s.AllOverrides() {
		key, value, ok := strings.Cut(setting, "=")
		key = strings.ToLower(strings.TrimSpace(key))
		t, known := keyTypes[key]
		switch {
		case !ok:
			problems.add("--set "+setting, "want KEY=VALUE")
		case !known:
			problems.add(key, "unknown key%s", SuggestKey(key))
		case !isSettable(t):
			problems.add(key, "--set can only set a single value")
		default:
			v.Set(strings.ReplaceAll(key, ".", keyDelimiter), asList(t, value))
		}
	}
	if len(s.Nodes) > 0 {
		v.Set("nodes", s.Nodes)
	}
}

// isFromEnvironment reports whether a key's value comes from an environment variable.
func (s Source) isFromEnvironment(key string) bool {
	above := slices.ContainsFunc(s.Overrides, func(set string) bool { return strings.HasPrefix(set, key+"=") }) || key == "nodes" && len(s.Nodes) > 0
	return os.Getenv(envVarName(key)) != "" && !above
}

// keyTypes maps the path of every key, list and section to its Go type. Keys inside a list of
// sections have "[]" in their path, as in users[].name.
var keyTypes = collectKeyTypes(map[string]reflect.Type{}, "", reflect.TypeFor[Config]())

func collectKeyTypes(all map[string]reflect.Type, prefix string, t reflect.Type) map[string]reflect.Type {
	for f := range t.Fields() {
		path := prefix + f.Tag.Get("mapstructure")
		all[path] = f.Type
		switch {
		case f.Type.Kind() == reflect.Struct:
			collectKeyTypes(all, path+".", f.Type)
		case f.Type.Kind() == reflect.Slice && f.Type.Elem().Kind() == reflect.Struct:
			collectKeyTypes(all, path+"[].", f.Type.Elem())
		}
	}
	return all
}

// checkUnknownKeys reports the keys that do not exist, and keys written with a dot instead of
// nested.
func checkUnknownKeys(v *viper.Viper, problems *Problems) {
	for _, key := range v.AllKeys() {
		path := strings.ReplaceAll(key, keyDelimiter, ".")
		switch _, known := keyTypes[path]; {
		case !known:
			problems.add(path, "unknown key%s", SuggestKey(path))
		case strings.Count(key, keyDelimiter) < strings.Count(path, "."):
			problems.add(path, "nest the key under its section instead of using a dot")
		}
		list, _ := v.Get(key).([]any)
		for i, element := range list {
			section, _ := element.(map[string]any)
			checkUnknownKeysIn(section, path+"[].", fmt.Sprintf("[%d]", i), problems)
		}
	}
}

// checkUnknownKeysIn reports the unknown keys in a list element or in one of its subsections. The
// argument at is the element's index, such as "[2]".
func checkUnknownKeysIn(section map[string]any, prefix, at string, problems *Problems) {
	for name, value := range section {
		pattern := prefix + strings.ToLower(name)
		within, _ := value.(map[string]any)
		if _, known := keyTypes[pattern]; !known {
			problems.add(strings.ReplaceAll(prefix, "[]", at)+name, "unknown key%s", strings.ReplaceAll(SuggestKey(pattern), "[]", at))
		} else if keyTypes[pattern].Kind() == reflect.Struct {
			checkUnknownKeysIn(within, pattern+".", at, problems)
		}
	}
}

// SuggestKey returns a hint to append to an "unknown key" error: the equivalent of a PgBouncer
// setting, or the most similar key. It returns "" if no key is similar.
func SuggestKey(key string) string {
	if known := pgBouncerHint(key); known != "" {
		return known
	}
	best, least := "", len(key)/2+1
	for _, k := range slices.Sorted(maps.Keys(keyTypes)) {
		d := editDistance(key, k)
		if last := k[strings.LastIndexByte(k, '.')+1:]; last == key[strings.LastIndexByte(key, '.')+1:] {
			d = min(d, 2) // the right name in the wrong section
		}
		if d < least {
			best, least = k, d
		}
	}
	if best == "" {
		return ""
	}
	return "; did you mean " + best + "?"
}

// editDistance returns the Levenshtein distance between a and b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			change := diagonal
			if a[i] != b[j] {
				change++
			}
			diagonal = row[j+1]
			row[j+1] = min(change, diagonal+1, row[j]+1)
		}
	}
	return row[len(b)]
}

// decodeValue is the Viper decode hook for values from the file and from --set. It is stricter than
// Viper, which would, for example, read a duration without a unit as nanoseconds.
func decodeValue(from, to reflect.Value) (any, error) {
	in := from.Interface()
	text, isText := in.(string)
	if to.Type() == reflect.TypeFor[time.Duration]() {
		return decodeDuration(in)
	}
	if to.Type() == reflect.TypeFor[slog.Level]() {
		var level slog.Level
		if level.UnmarshalText([]byte(text)) != nil {
			return nil, fmt.Errorf("want debug, info, warn or error, not %v", in)
		}
		return level, nil
	}
	if u, ok := to.Addr().Interface().(encoding.TextUnmarshaler); ok {
		if err := u.UnmarshalText(fmt.Append(nil, in)); err != nil {
			return nil, err
		}
		return to.Interface(), nil
	}
	switch to.Kind() {
	case reflect.String:
		if from.Kind() == reflect.Slice || from.Kind() == reflect.Map {
			return nil, errors.New("want a string") // the value may be a password, so it is not printed
		}
		return fmt.Sprint(in), nil // exactly as written; see parseYAML
	case reflect.Int:
		if isText {
			return parseInt(text)
		}
		if from.Kind() != reflect.Int {
			return nil, fmt.Errorf("want an integer, not %v", in)
		}
	case reflect.Bool:
		if isText {
			return parseBool(text)
		}
		if from.Kind() != reflect.Bool {
			return nil, fmt.Errorf("want true or false, not %v", in)
		}
	case reflect.Slice:
		if from.Kind() != reflect.Slice {
			return nil, errors.New("want a list, such as [a, b]") // the value may be a hook with a secret argument
		}
	case reflect.Struct:
		if from.Kind() != reflect.Map && from.Type() != to.Type() {
			return nil, errors.New("want a section of keys") // the value may contain a password
		}
	}
	return in, nil
}

func decodeDuration(in any) (any, error) {
	text, isText := in.(string)
	if in == 0 {
		return time.Duration(0), nil
	}
	if !isText {
		return nil, fmt.Errorf("want a duration with a unit, like 50ms, 10s, 30min or 1d, not %v", in)
	}
	return parseDuration(text)
}

// addDecodeErrors splits Viper's decoding error into one problem per key.
func addDecodeErrors(err error, problems *Problems) {
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range many.Unwrap() {
			addDecodeErrors(e, problems)
		}
		return
	}
	if named, ok := err.(interface {
		error
		Name() string
		Unwrap() error
	}); ok {
		problems.add(named.Name(), "%v", named.Unwrap())
		return
	}
	if inner := errors.Unwrap(err); inner != nil {
		addDecodeErrors(inner, problems)
		return
	}
	problems.add("", "%v", err)
}
