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

	"github.com/lsnproxy/lsnproxy/route"
)

// Source is where a configuration comes from, the later over the earlier: the
// defaults, a file, settings, the list of nodes.
type Source struct {
	File      string   // "": none
	Text      []byte   // what is in it, once it was read
	Overrides []string // KEY=VALUE
	Nodes     []string // none: not given

	NodesFromCaller bool // the caller will know the nodes; they must not be given

	DefaultHost string // host of the default listen addresses; empty means loopback
}

// ReadFile reads the file, unless that was done.
func (s Source) ReadFile() (Source, error) {
	if s.File == "" || s.Text != nil {
		return s, nil
	}
	text, err := os.ReadFile(s.File)
	s.Text = append([]byte{}, text...) // not nil, though there be nothing in it
	return s, err
}

// Problem is one thing that is wrong with a configuration.
type Problem struct{ Key, Message string }

func (p Problem) Error() string { return p.Key + ": " + p.Message }

// Problems is all that is wrong with a configuration.
type Problems struct {
	Origin string
	List   []Problem
}

// add notes what is wrong with a key. The first thing found is the cause of what
// is found later.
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

// keyDelimiter parts the keys of a path inside viper. Its usual dot would take a
// dot inside a key for one.
const keyDelimiter = "::"

// Load reads and checks a configuration. The error is a *problems that holds
// everything that is wrong, or tells that the file cannot be read at all.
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
	if c.Test.IgnorePositions && c.Reads.Consistency == route.LevelAuto {
		c.Reads.Consistency = route.LevelSession // auto would still learn positions from the leader and its WAL
	}
	c.Validate(&problems)
	if s.NodesFromCaller == (len(c.Nodes) > 0) {
		what := "name the servers, as host:port, in any order"
		if s.NodesFromCaller {
			what = "cannot be given here"
		}
		problems.add("nodes", "%s", what)
	}
	for i := range problems.List {
		if x := &problems.List[i]; s.isFromEnvironment(x.Key) {
			x.Message += " (by " + envVarName(x.Key) + " in the environment)"
		}
	}
	if len(problems.List) > 0 {
		slices.SortStableFunc(problems.List, func(a, b Problem) int { return strings.Compare(a.Key, b.Key) })
		return c, &problems
	}
	return c, nil
}

// AllOverrides are those of the environment, and those that go before them.
func (s Source) AllOverrides() []string { return append(overridesFromEnv(), s.Overrides...) }

// applyOverrides puts flags and settings over what the file says.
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

// isFromEnvironment reports whether a key has its value from the environment.
func (s Source) isFromEnvironment(key string) bool {
	above := slices.ContainsFunc(s.Overrides, func(set string) bool { return strings.HasPrefix(set, key+"=") }) || key == "nodes" && len(s.Nodes) > 0
	return os.Getenv(envVarName(key)) != "" && !above
}

// keyTypes is every key there is with its type: a value, a list, or a section.
// Elements of a list of sections go by "[]".
var keyTypes = collectKeyTypes(map[string]reflect.Type{}, "", reflect.TypeFor[Config]())

func collectKeyTypes(all map[string]reflect.Type, prefix string, t reflect.Type) map[string]reflect.Type {
	for i := range t.NumField() {
		f := t.Field(i)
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

// checkUnknownKeys finds the keys that do not exist.
func checkUnknownKeys(v *viper.Viper, problems *Problems) {
	for _, key := range v.AllKeys() {
		path := strings.ReplaceAll(key, keyDelimiter, ".")
		switch _, known := keyTypes[path]; {
		case !known:
			problems.add(path, "unknown key%s", SuggestKey(path))
		case strings.Count(key, keyDelimiter) < strings.Count(path, "."):
			problems.add(path, "write it as a key within its section, without the dot")
		}
		list, _ := v.Get(key).([]any)
		for i, element := range list {
			section, _ := element.(map[string]any)
			checkUnknownKeysIn(section, path+"[].", fmt.Sprintf("[%d]", i), problems)
		}
	}
}

// checkUnknownKeysIn finds them in a section that is an element of a list, the one with
// the number at, or within such a one.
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

// SuggestKey names the known key that an unknown one of PgBouncer's has become, or that is nearest
// to it, if any is near.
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

// editDistance is how many letters must be changed, added or removed to make a b.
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

// decodeValue makes the values of the file and of --set into what config holds, and
// refuses what viper would bend: it takes a number for a string, a value for a
// list of one, and a time without a unit for nanoseconds.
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
			return nil, errors.New("want text") // it may be a password: do not show it
		}
		return fmt.Sprint(in), nil // as it stands there: see parseYAML
	case reflect.Int:
		if isText {
			return parseInt(text)
		}
		if from.Kind() != reflect.Int {
			return nil, fmt.Errorf("want a whole number, not %v", in)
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
			return nil, fmt.Errorf("want a list, not %v", in)
		}
	case reflect.Struct:
		if from.Kind() != reflect.Map && from.Type() != to.Type() {
			return nil, fmt.Errorf("want a section of keys, not %v", in)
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
		return nil, fmt.Errorf("want a time with its unit, like 50ms, 10s, 30min or 1d, not %v", in)
	}
	return parseDuration(text)
}

// addDecodeErrors takes viper's errors apart: each is about one key.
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
