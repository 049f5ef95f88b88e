package config

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestEveryKeyHasReloadBehavior checks that WhenApplied lists every key and nothing else.
func TestEveryKeyHasReloadBehavior(t *testing.T) {
	for key, kind := range keyTypes {
		section := kind.Kind() == reflect.Struct || kind.Kind() == reflect.Slice && kind.Elem().Kind() == reflect.Struct
		if _, known := WhenApplied[key]; known == section {
			t.Errorf("%s: WhenApplied must say whether this key can change at a reload", key)
		}
	}
	for key := range WhenApplied {
		if _, known := keyTypes[key]; !known {
			t.Errorf("%s is not a key", key)
		}
	}
}

// TestReloadBehaviorMatchesManual checks that docs/configuration.md agrees with WhenApplied.
func TestReloadBehaviorMatchesManual(t *testing.T) {
	text, err := os.ReadFile("../../docs/configuration.md")
	pgtest.Must(t, err)
	lists := make(map[string]string)
	for _, when := range []string{admin.AtOnce, admin.NewConnections, admin.Restart} {
		_, row, problems := strings.Cut(string(text), "\n| "+when+" | ")
		if !problems {
			t.Fatalf("there is no row %q", when)
		}
		row, _, _ = strings.Cut(row, " |\n")
		lists[when] = strings.NewReplacer("`", "", ",", "").Replace(row)
	}
	if differ := cmp.Diff(WhenApplied, indexByKey(lists)); differ != "" {
		t.Errorf("- in changes.go, + in the manual\n%s", differ)
	}
}

// TestSecretsAreHidden checks that Settings hides passwords, keys and tokens.
func TestSecretsAreHidden(t *testing.T) {
	c := Defaults()
	c.HTTPToken, c.Cluster.Key, c.Monitor.Password, c.Failover.Password = "hidden", "hidden", "hidden", "hidden"
	c.Users = []User{{Name: "app", Password: "hidden"}}
	problems := 0
	for _, s := range c.ListSettings("") {
		if strings.Contains(s.Value, "hidden") {
			t.Errorf("%s is shown", s.Key)
		}
		if s.Value == "(secret)" {
			problems++
		}
	}
	if problems != 5 {
		t.Errorf("%d secrets", problems)
	}
}
