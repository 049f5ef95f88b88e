package config

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// FuzzConfig checks that Load gives the same result twice for any file and override, and that every
// problem has a key and a message.
func FuzzConfig(f *testing.F) {
	for _, file := range []string{"minimal", "lsnproxy"} {
		text, err := os.ReadFile("../../configs/" + file + ".yaml")
		if err != nil {
			f.Fatal(err)
		}
		var said []string
		for line := range strings.Lines(string(text)) {
			if !strings.Contains(strings.ToLower(line), "_file") {
				said = append(said, line)
			}
		}
		sample := strings.Join(said, "")
		f.Add(sample, "pool.size=3")
		f.Add(strings.ReplaceAll(sample, "  #", "  "), "listen=x") // with the commented-out keys and examples enabled
	}
	file := filepath.Join(f.TempDir(), "config.yaml")
	f.Fuzz(func(t *testing.T, text, setting string) {
		if strings.Contains(strings.ToLower(text+setting), "_file") {
			t.Skip("it may name any file of this machine")
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := Load(Source{File: file, Overrides: []string{setting}})
		_, again := Load(Source{File: file, Overrides: []string{setting}})
		if (err == nil) != (again == nil) || err != nil && err.Error() != again.Error() {
			t.Errorf("first %v, then %v", err, again)
		}
		if problem := (*Problems)(nil); errors.As(err, &problem) && slices.ContainsFunc(problem.List, func(p Problem) bool { return p.Key == "" || p.Message == "" }) {
			t.Errorf("a problem without a name: %v", err)
		}
	})
}
