// Package report prints the results of the test programs written in Go, one line per feature:
// "feature ok|FAIL|none detail".
package report

import (
	"cmp"
	"fmt"
	"os"
	"strings"
)

// Feature is a test of one client feature. Try returns what it observed, which must be the same on
// every run, or an error if the test failed.
type Feature struct {
	Name string
	Try  func() (seen string, err error)
}

// Run tries the features in turn and prints a line for each.
func Run(features []Feature) {
	for _, f := range features {
		seen, err := f.Try()
		if err != nil {
			fmt.Println(f.Name, "FAIL", strings.Join(strings.Fields(err.Error()), " "))
			continue
		}
		fmt.Println(f.Name, "ok", strings.TrimSpace(seen))
	}
}

// Name returns a name for a database object that is unique to this copy of this program.
func Name(of string) string {
	return cmp.Or(os.Getenv("COMPAT_NAME"), "compat") + "_" + of
}

// Equal returns an error if seen differs from want.
func Equal[T comparable](what string, seen, want T) error {
	if seen != want {
		return fmt.Errorf("%s: %v instead of %v", what, seen, want)
	}
	return nil
}
