package lsnproxy_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestNamedTests checks that every test that the manual mentions exists.
func TestNamedTests(t *testing.T) {
	exists := make(map[string]bool)
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllSubmatch(text, -1) {
			exists[string(m[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	pages, err := filepath.Glob("docs/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("no manual: %v", err)
	}
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`\b(Test[A-Z]\w*)(\.\.\.)?`).FindAllStringSubmatch(string(text), -1) {
			if m[2] == "" && !exists[m[1]] {
				t.Errorf("%s names %s, which does not exist", page, m[1])
			}
		}
	}
}

// TestNamedFiles checks that the source files and packages named in the developer documentation exist.
func TestNamedFiles(t *testing.T) {
	path := regexp.MustCompile("`((?:internal|cmd|tools|scripts)/[\\w/.]+|\\w+/[\\w/]+\\.go)`")
	for _, page := range []string{"docs/ARCHITECTURE.md", "CONTRIBUTING.md"} {
		matches := path.FindAllStringSubmatch(readFile(t, page), -1)
		if len(matches) == 0 {
			t.Errorf("found no file names in %s", page)
		}
		for _, m := range matches {
			if _, err := os.Stat(m[1]); err != nil && m[1] != "runtime/proc.go" { // Go's own source
				t.Errorf("%s: %v", page, err)
			}
		}
	}
}
