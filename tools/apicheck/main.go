// Command apicheck reports incompatible changes to the exported Go API of a module.
//
//	apicheck OLD_DIRECTORY NEW_DIRECTORY [ACCEPTED_FILE]
//
// It runs apidiff and adds two rules. A type may move to another package if an alias stays in its
// place. The exported fields and methods of internal types that the API exposes count as API.
// ACCEPTED_FILE lists findings that are not errors, one on each line.
package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "apicheck:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) < 2 || len(args) > 3 {
		return errors.New("usage: apicheck OLD_DIRECTORY NEW_DIRECTORY [ACCEPTED_FILE]")
	}
	released, err := loadModule(args[0])
	if err != nil {
		return err
	}
	current, err := loadModule(args[1])
	if err != nil {
		return err
	}
	findings := findIncompatibleChanges(released, current)
	if len(args) == 3 {
		text, err := os.ReadFile(args[2])
		if err != nil {
			return err
		}
		accepted := strings.Split(string(text), "\n")
		findings = slices.DeleteFunc(findings, func(f string) bool { return slices.Contains(accepted, f) })
	}
	if len(findings) > 0 {
		return fmt.Errorf("incompatible changes:\n%s", strings.Join(findings, "\n"))
	}
	return nil
}

// loadModule returns the types of all packages of the module in directory, except for commands.
func loadModule(directory string) (*apidiff.Module, error) {
	mode := packages.NeedName | packages.NeedTypes | packages.NeedImports | packages.NeedModule
	loaded, err := packages.Load(&packages.Config{Dir: directory, Mode: mode}, "./...")
	if err != nil {
		return nil, err
	}
	if packages.PrintErrors(loaded) > 0 || len(loaded) == 0 {
		return nil, fmt.Errorf("could not load the packages in %s", directory)
	}
	module := &apidiff.Module{Path: loaded[0].Module.Path}
	for _, p := range loaded {
		if p.Name != "main" {
			module.Packages = append(module.Packages, p.Types)
		}
	}
	return module, nil
}
