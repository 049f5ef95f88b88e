package main

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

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
