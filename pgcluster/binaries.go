package pgcluster

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// packageBinDirs lists where packages install PostgreSQL's server programs, which few distributions
// put on PATH.
var packageBinDirs = []string{
	"/usr/lib/postgresql/*/bin",   // Debian, Ubuntu
	"/usr/pgsql-*/bin",            // PGDG packages for RHEL, Fedora, SUSE
	"/usr/lib/postgresql*/bin",    // SUSE
	"/usr/lib64/postgresql-*/bin", // Gentoo
	"/usr/libexec/postgresql*",    // Alpine
	"/usr/local/pgsql/bin",        // built from source
	"/opt/homebrew/opt/postgresql*/bin",
}

// requiredPrograms are the programs needed to create and run a cluster.
var requiredPrograms = []string{"initdb", "postgres"}

// FindBinaries returns the directory of PostgreSQL's server programs. It uses dir if that is not
// empty. Otherwise it searches PATH, following symbolic links, and then the directories that
// packages use, preferring the newest version. If nothing is found, the error says what to install.
func FindBinaries(dir string) (string, error) {
	if dir == "" {
		return findBinaries(os.Getenv("PATH"), packageBinDirs)
	}
	if missing := missingPrograms(dir); len(missing) > 0 {
		return "", fmt.Errorf("no %s in %s: specify the directory that contains PostgreSQL's server programs", strings.Join(missing, ", "), dir)
	}
	return filepath.Abs(dir)
}

func findBinaries(path string, patterns []string) (string, error) {
	for _, dir := range filepath.SplitList(path) {
		if !filepath.IsAbs(dir) || len(missingPrograms(dir)) > 0 {
			continue
		}
		// Prefer the link's target directory: other programs, such as pgbench, may have no link on
		// PATH.
		linked, err := filepath.EvalSymlinks(filepath.Join(dir, "postgres"))
		if err == nil && len(missingPrograms(filepath.Dir(linked))) == 0 {
			dir = filepath.Dir(linked)
		}
		return dir, nil
	}
	for _, pattern := range patterns {
		found, _ := filepath.Glob(pattern) // fails on a malformed pattern only
		found = slices.DeleteFunc(found, func(dir string) bool { return len(missingPrograms(dir)) > 0 })
		if len(found) > 0 {
			return slices.MaxFunc(found, compareVersions), nil
		}
	}
	return "", fmt.Errorf("PostgreSQL's server programs (%s) were not found on PATH or in the usual directories; install them with\n"+
		"    apt-get install postgresql            (Debian, Ubuntu)\n"+
		"    dnf install postgresql-server         (Fedora, RHEL)\n"+
		"    apk add postgresql                    (Alpine)\n"+
		"or specify the directory that contains them", strings.Join(requiredPrograms, ", "))
}

func missingPrograms(dir string) []string {
	var missing []string
	for _, name := range requiredPrograms {
		st, err := os.Stat(filepath.Join(dir, name))
		if err != nil || !st.Mode().IsRegular() || st.Mode().Perm()&0o111 == 0 {
			missing = append(missing, name)
		}
	}
	return missing
}

var versionPattern = regexp.MustCompile(`[0-9]+(\.[0-9]+)?`)

// compareVersions orders directories by the last number in their paths, the PostgreSQL version, so
// that 9.6 comes before 14.
func compareVersions(a, b string) int {
	version := func(dir string) float64 {
		numbers := versionPattern.FindAllString(dir, -1)
		if numbers == nil {
			return 0
		}
		v, _ := strconv.ParseFloat(numbers[len(numbers)-1], 64) // versionPattern matches only valid numbers
		return v
	}
	return cmp.Compare(version(a), version(b))
}
