package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestRecipes checks that every configuration in docs/recipes.md is valid once the files that it
// names exist.
func TestRecipes(t *testing.T) {
	text, err := os.ReadFile("../../docs/recipes.md")
	pgtest.Must(t, err)
	recipes := regexp.MustCompile("(?ms)^```yaml\n(.*?)^```$").FindAllStringSubmatch(string(text), -1)
	if len(recipes) < 5 {
		t.Fatalf("%d recipes found", len(recipes))
	}
	dir := createRecipeFiles(t, string(text))
	for _, r := range recipes {
		file := proxytest.WriteFile(t, strings.ReplaceAll(r[1], "/etc/lsnproxy", dir))
		out, err := exec.Command("lsnproxy", "check", "--offline", "--config", file).CombinedOutput()
		if err != nil || !strings.HasPrefix(string(out), "ok: ") {
			t.Errorf("%s%s", r[1], out)
		}
	}
}

// createRecipeFiles returns a directory with every file that text mentions under /etc/lsnproxy.
func createRecipeFiles(t *testing.T, text string) string {
	t.Helper()
	dir := t.TempDir()
	authority, err := pgcluster.NewAuthority("recipes")
	pgtest.Must(t, err)
	cert, key, err := authority.Issue("proxy", "localhost")
	pgtest.Must(t, err)
	for _, path := range regexp.MustCompile(`/etc/lsnproxy/[\w.-]+`).FindAllString(text, -1) {
		content := cert
		switch filepath.Ext(path) {
		case ".key":
			content = key
		case ".password":
			content = []byte("secret\n")
		case ".txt":
			content = []byte(`"app" "secret"` + "\n")
		}
		pgtest.Must(t, os.WriteFile(filepath.Join(dir, filepath.Base(path)), content, 0o600))
	}
	return dir
}
