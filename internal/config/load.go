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
	b.WriteString(p.Origin + ": " + count(len(p.List), "error"))
	for _, x := range p.List {
		b.WriteString("\n  " + x.Error())
	}
	return b.String()
}

// delimiter parts the keys of a path inside viper. Its usual dot would take a
// dot inside a key for one.
const delimiter = "::"

// Load reads and checks a configuration. The error is a *problems that holds
// everything that is wrong, or tells that the file cannot be read at all.
func Load(s Source) (Config, error) {
	c := DefaultsFor(s.DefaultHost)
	v := viper.NewWithOptions(viper.KeyDelimiter(delimiter))
	v.SetConfigType("yaml")
	found := Problems{Origin: "configuration"}
	if s.File != "" {
		found.Origin = s.File
		s, err := s.ReadFile()
		if err != nil {
			return c, err
		}
		said, err := readYAML(s.Text)
		if err == nil {
			err = v.MergeConfigMap(withLists(said, ""))
		}
		if err != nil {
			return c, fmt.Errorf("%s: %w", s.File, err)
		}
	}
	s.override(v, &found)
	unknown(v, &found)
	if err := v.Unmarshal(&c, viper.DecodeHook(convert)); err != nil {
		decodeErrors(err, &found)
	}
	c.readPasswords(&found)
	c.complete()
	if c.Test.IgnorePositions && c.Reads.Consistency == route.LevelAuto {
		c.Reads.Consistency = route.LevelSession // auto would still learn positions from the leader and its WAL
	}
	c.Validate(&found)
	if s.NodesFromCaller == (len(c.Nodes) > 0) {
		what := "name the servers, as host:port, in any order"
		if s.NodesFromCaller {
			what = "cannot be given here"
		}
		found.add("nodes", "%s", what)
	}
	for i := range found.List {
		if x := &found.List[i]; s.byEnvironment(x.Key) {
			x.Message += " (by " + variable(x.Key) + " in the environment)"
		}
	}
	if len(found.List) > 0 {
		slices.SortStableFunc(found.List, func(a, b Problem) int { return strings.Compare(a.Key, b.Key) })
		return c, &found
	}
	return c, nil
}

// AllOverrides are those of the environment, and those that go before them.
func (s Source) AllOverrides() []string { return append(fromEnvironment(), s.Overrides...) }

// override puts flags and settings over what the file says.
func (s Source) override(v *viper.Viper, found *Problems) {
	for _, setting := range s.AllOverrides() {
		key, value, ok := strings.Cut(setting, "=")
		key = strings.ToLower(strings.TrimSpace(key))
		t, known := keys[key]
		switch {
		case !ok:
			found.add("--set "+setting, "want KEY=VALUE")
		case !known:
			found.add(key, "unknown key%s", SuggestKey(key))
		case !settable(t):
			found.add(key, "--set can only set a single value")
		default:
			v.Set(strings.ReplaceAll(key, ".", delimiter), asList(t, value))
		}
	}
	if len(s.Nodes) > 0 {
		v.Set("nodes", s.Nodes)
	}
}

// byEnvironment reports whether a key has its value from the environment.
func (s Source) byEnvironment(key string) bool {
	above := slices.ContainsFunc(s.Overrides, func(set string) bool { return strings.HasPrefix(set, key+"=") }) || key == "nodes" && len(s.Nodes) > 0
	return os.Getenv(variable(key)) != "" && !above
}

// keys is every key there is with its type: a value, a list, or a section.
// Elements of a list of sections go by "[]".
var keys = keysOf(map[string]reflect.Type{}, "", reflect.TypeFor[Config]())

func keysOf(all map[string]reflect.Type, prefix string, t reflect.Type) map[string]reflect.Type {
	for i := range t.NumField() {
		f := t.Field(i)
		path := prefix + f.Tag.Get("mapstructure")
		all[path] = f.Type
		switch {
		case f.Type.Kind() == reflect.Struct:
			keysOf(all, path+".", f.Type)
		case f.Type.Kind() == reflect.Slice && f.Type.Elem().Kind() == reflect.Struct:
			keysOf(all, path+"[].", f.Type.Elem())
		}
	}
	return all
}

// unknown finds the keys that do not exist.
func unknown(v *viper.Viper, found *Problems) {
	for _, key := range v.AllKeys() {
		path := strings.ReplaceAll(key, delimiter, ".")
		switch _, known := keys[path]; {
		case !known:
			found.add(path, "unknown key%s", SuggestKey(path))
		case strings.Count(key, delimiter) < strings.Count(path, "."):
			found.add(path, "write it as a key within its section, without the dot")
		}
		list, _ := v.Get(key).([]any)
		for i, element := range list {
			section, _ := element.(map[string]any)
			unknownIn(section, path+"[].", fmt.Sprintf("[%d]", i), found)
		}
	}
}

// unknownIn finds them in a section that is an element of a list, the one with
// the number at, or within such a one.
func unknownIn(section map[string]any, prefix, at string, found *Problems) {
	for name, value := range section {
		pattern := prefix + strings.ToLower(name)
		within, _ := value.(map[string]any)
		if _, known := keys[pattern]; !known {
			found.add(strings.ReplaceAll(prefix, "[]", at)+name, "unknown key%s", strings.ReplaceAll(SuggestKey(pattern), "[]", at))
		} else if keys[pattern].Kind() == reflect.Struct {
			unknownIn(within, pattern+".", at, found)
		}
	}
}

// SuggestKey names the known key that an unknown one of PgBouncer's has become, or that is nearest
// to it, if any is near.
func SuggestKey(key string) string {
	if known := fromBouncer(key); known != "" {
		return known
	}
	best, least := "", len(key)/2+1
	for _, k := range slices.Sorted(maps.Keys(keys)) {
		d := distance(key, k)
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

// distance is how many letters must be changed, added or removed to make a b.
func distance(a, b string) int {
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

// convert makes the values of the file and of --set into what config holds, and
// refuses what viper would bend: it takes a number for a string, a value for a
// list of one, and a time without a unit for nanoseconds.
func convert(from, to reflect.Value) (any, error) {
	in := from.Interface()
	text, isText := in.(string)
	if to.Type() == reflect.TypeFor[time.Duration]() {
		return duration(in)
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
		return fmt.Sprint(in), nil // as it stands there: see readYAML
	case reflect.Int:
		if isText {
			return whole(text)
		}
		if from.Kind() != reflect.Int {
			return nil, fmt.Errorf("want a whole number, not %v", in)
		}
	case reflect.Bool:
		if isText {
			return truth(text)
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

func duration(in any) (any, error) {
	text, isText := in.(string)
	if in == 0 {
		return time.Duration(0), nil
	}
	if !isText {
		return nil, fmt.Errorf("want a time with its unit, like 50ms, 10s, 30min or 1d, not %v", in)
	}
	return interval(text)
}

// decodeErrors takes viper's errors apart: each is about one key.
func decodeErrors(err error, found *Problems) {
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range many.Unwrap() {
			decodeErrors(e, found)
		}
		return
	}
	if named, ok := err.(interface {
		error
		Name() string
		Unwrap() error
	}); ok {
		found.add(named.Name(), "%v", named.Unwrap())
		return
	}
	if inner := errors.Unwrap(err); inner != nil {
		decodeErrors(inner, found)
		return
	}
	found.add("", "%v", err)
}
