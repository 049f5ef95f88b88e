package config

import (
	"fmt"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// envPrefix begins the environment variables that set a key: LSNPROXY_POOL_SIZE is pool.size.
const envPrefix = "LSNPROXY_"

// keysWithoutEnvVar are keys whose variables commands read: where the proxy answers that they speak with, and
// what they say to it.
var keysWithoutEnvVar = []string{"http", "http_token"}

// envVarName is the environment variable that sets a key; "": there is none.
func envVarName(key string) string {
	if t := keyTypes[key]; t == nil || !isSettable(t) || strings.Contains(key, "[]") || slices.Contains(keysWithoutEnvVar, key) {
		return ""
	}
	return envPrefix + strings.ToUpper(strings.ReplaceAll(key, ".", "_"))
}

// isSettable reports whether a key of that type can be set by one value: a list by one whose parts
// are separated by commas.
func isSettable(t reflect.Type) bool {
	return t.Kind() != reflect.Struct && (t.Kind() != reflect.Slice || t.Elem().Kind() == reflect.String)
}

// overridesFromEnv are the settings in the environment, as --set has them. An empty variable is none:
// a compose file makes such of what is not set.
func overridesFromEnv() (all []string) {
	for key := range keyTypes {
		if name := envVarName(key); name != "" {
			if value := os.Getenv(name); value != "" {
				all = append(all, key+"="+value)
			}
		}
	}
	slices.Sort(all)
	return all
}

// misspelledEnvWarnings finds variables that almost set a key. Others are not ours: Kubernetes has some for each
// service, called LSNPROXY_SERVICE_HOST if that is called lsnproxy.
func misspelledEnvWarnings() (all []string) {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if !strings.HasPrefix(name, envPrefix) {
			continue
		}
		nearest, least := "", 2
		for key := range keyTypes {
			if right := envVarName(key); right != "" && editDistance(name, right) < least {
				nearest, least = right, editDistance(name, right)
			}
		}
		if least == 1 {
			all = append(all, fmt.Sprintf("the environment variable %s sets nothing; did you mean %s?", name, nearest))
		}
	}
	slices.Sort(all)
	return all
}

var placeholderPattern = regexp.MustCompile(`\$\{[A-Za-z_][A-Za-z0-9_]*\}`)

// placeholderWarnings finds values like ${PGPASSWORD}, which nobody replaces. They are not shown: one may be a
// password after all. Commands get variables of their own, and are left out.
func placeholderWarnings(v reflect.Value, path string) (all []string) {
	switch {
	case v.Type() == reflect.TypeFor[Command]():
	case v.Kind() == reflect.String && placeholderPattern.MatchString(v.String()):
		say := path + ": variables within the file are not replaced"
		if name := envVarName(path); name != "" {
			say += "; " + name + " in the environment sets this key"
		}
		return []string{say}
	case v.Kind() == reflect.Slice:
		for i := range v.Len() {
			all = append(all, placeholderWarnings(v.Index(i), fmt.Sprintf("%s[%d]", path, i))...)
		}
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			name := v.Type().Field(i).Tag.Get("mapstructure")
			all = append(all, placeholderWarnings(v.Field(i), strings.TrimPrefix(path+"."+name, "."))...)
		}
	}
	return all
}

// ClearLibpqEnv takes libpq's variables ("Environment Variables" in its manual) out of
// our environment and returns those that say how a session behaves, as
// name=value. pgx heeds such variables, and whom the proxy connects to, and as
// whom, is not for them to say.
func ClearLibpqEnv() (behaviour []string) {
	for _, e := range os.Environ() {
		name, _, _ := strings.Cut(e, "=")
		if !strings.HasPrefix(name, "PG") || strings.HasPrefix(name, "PG_") {
			continue
		}
		switch name {
		case "PGOPTIONS", "PGAPPNAME", "PGCONNECT_TIMEOUT", "PGCLIENTENCODING", "PGTZ", "PGDATESTYLE", "PGGEQO":
			behaviour = append(behaviour, e)
		}
		_ = os.Unsetenv(name) // fails for an empty name only
	}
	return behaviour
}
