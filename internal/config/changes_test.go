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

// TestCounts: of each key it is known when a new value counts, and of no other.
func TestCounts(t *testing.T) {
	for key, kind := range keys {
		section := kind.Kind() == reflect.Struct || kind.Kind() == reflect.Slice && kind.Elem().Kind() == reflect.Struct
		if _, known := WhenApplied[key]; known == section {
			t.Errorf("%s: say in counts whether it can change while the proxy runs", key)
		}
	}
	for key := range WhenApplied {
		if _, known := keys[key]; !known {
			t.Errorf("%s is no key", key)
		}
	}
}

// TestCountsInManual: docs/configuration.md says the same.
func TestCountsInManual(t *testing.T) {
	text, err := os.ReadFile("../../docs/configuration.md")
	pgtest.Must(t, err)
	lists := make(map[string]string)
	for _, when := range []string{admin.AtOnce, admin.NewConnections, admin.Restart} {
		_, row, found := strings.Cut(string(text), "\n| "+when+" | ")
		if !found {
			t.Fatalf("there is no row %q", when)
		}
		row, _, _ = strings.Cut(row, " |\n")
		lists[when] = strings.NewReplacer("`", "", ",", "").Replace(row)
	}
	if differ := cmp.Diff(WhenApplied, whenOf(lists)); differ != "" {
		t.Errorf("- in changes.go, + in the manual\n%s", differ)
	}
}

// TestSecretsStaySo: whatever is called a password, a key or a token is not shown.
func TestSecretsStaySo(t *testing.T) {
	c := Defaults()
	c.HTTPToken, c.Cluster.Key, c.Monitor.Password, c.Failover.Password = "hidden", "hidden", "hidden", "hidden"
	c.Users = []User{{Name: "app", Password: "hidden"}}
	found := 0
	for _, s := range c.Settings("") {
		if strings.Contains(s.Value, "hidden") {
			t.Errorf("%s is shown", s.Key)
		}
		if s.Value == "(secret)" {
			found++
		}
	}
	if found != 5 {
		t.Errorf("%d secrets", found)
	}
}
