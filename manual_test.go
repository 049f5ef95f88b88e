package lsnproxy_test

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestErrors checks that docs/errors.md lists exactly the SQLSTATEs that the proxy itself sends to clients.
func TestErrors(t *testing.T) {
	codes := make(map[string]string) // by constant name
	for _, m := range regexp.MustCompile(`(\w+) += "([0-9A-Z]{5})"`).FindAllStringSubmatch(readFile(t, "internal/sqlstate/sqlstate.go"), -1) {
		codes[m[1]] = m[2]
	}
	sent := regexp.MustCompile(`(?:(?:Code|SQLSTATE): +|\w\(|Refusal\{)(?:sqlstate\.(\w+)|"([0-9][0-9A-Z]{4})")`)
	fileByCode := make(map[string]string) // a file that sends the SQLSTATE
	for _, directory := range []string{"session", "admin", "backend", "internal/*"} {
		files, err := filepath.Glob(filepath.Join(directory, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") {
				continue
			}
			for _, m := range sent.FindAllStringSubmatch(readFile(t, file), -1) {
				if m[2] != "" {
					t.Errorf("%s uses the literal %s instead of a constant of package sqlstate", file, m[2])
					continue
				}
				fileByCode[codes[m[1]]] = file
			}
		}
	}
	listed := make(map[string]bool)
	for line := range strings.Lines(readFile(t, "docs/errors.md")) {
		if row, ok := strings.CutPrefix(line, "| `"); ok {
			cell, _, _ := strings.Cut(row, " | ")
			for code := range strings.SplitSeq(cell, ",") {
				listed[strings.Trim(code, " `")] = true
			}
		}
	}
	if len(fileByCode) < 20 {
		t.Fatalf("too few SQLSTATEs found in the code, so the pattern is out of date: %v", fileByCode)
	}
	for _, code := range slices.Sorted(maps.Keys(fileByCode)) {
		if !listed[code] {
			t.Errorf("%s of %s is not in docs/errors.md", code, fileByCode[code])
		}
		delete(listed, code)
	}
	for code := range listed {
		t.Errorf("%s is in docs/errors.md, but no code sends it", code)
	}
}

// TestLinks checks that every relative link in the documentation points to an existing file and
// heading.
func TestLinks(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)\s]+)\)`)
	files := []string{"README.md", "CONTRIBUTING.md", "CHANGELOG.md"}
	err := filepath.WalkDir("docs", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".md") {
			files = append(files, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		for _, m := range link.FindAllStringSubmatch(readFile(t, file), -1) {
			to, anchor, _ := strings.Cut(m[1], "#")
			if strings.Contains(to, ":") {
				continue
			}
			target := file
			if to != "" {
				target = filepath.Join(filepath.Dir(file), to)
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s links to %s: %v", file, m[1], err)
			} else if anchor != "" && !slices.Contains(headingAnchors(readFile(t, target)), anchor) {
				t.Errorf("%s links to %s, and there is no such heading", file, m[1])
			}
		}
	}
}

// headingAnchors returns the link anchors of a Markdown page's headings.
func headingAnchors(text string) (all []string) {
	for line := range strings.Lines(text) {
		if heading := strings.TrimLeft(line, "#"); len(heading) < len(line) {
			words := strings.ToLower(strings.TrimSpace(heading))
			all = append(all, strings.ReplaceAll(regexp.MustCompile(`[^\p{L}\p{N} _-]`).ReplaceAllString(words, ""), " ", "-"))
		}
	}
	return all
}

func readFile(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
