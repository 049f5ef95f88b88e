package main

import (
	"os"
	"path/filepath"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
)

// newShareCommand returns the hidden command with which packagers generate manual pages and shell
// completions.
func newShareCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "share DIR",
		Short:  "Write the manual pages and shell completions in the layout of /usr/share",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE:   func(cmd *cobra.Command, args []string) error { return writeManPagesAndCompletions(cmd.Root(), args[0]) },
	}
}

func writeManPagesAndCompletions(r *cobra.Command, dir string) error {
	r.DisableAutoGenTag = true
	pages := filepath.Join(dir, "man", "man1")
	if err := os.MkdirAll(pages, 0o755); err != nil {
		return err
	}
	if err := doc.GenManTree(r, &doc.GenManHeader{Section: "1", Source: "lsnproxy " + versionText(), Manual: "lsnproxy"}, pages); err != nil {
		return err
	}
	for path, write := range map[string]func(string) error{
		"bash-completion/completions/lsnproxy":    func(file string) error { return r.GenBashCompletionFileV2(file, true) },
		"zsh/site-functions/_lsnproxy":            r.GenZshCompletionFile,
		"fish/vendor_completions.d/lsnproxy.fish": func(file string) error { return r.GenFishCompletionFile(file, true) },
	} {
		file := filepath.Join(dir, filepath.FromSlash(path))
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}
		if err := write(file); err != nil {
			return err
		}
	}
	return nil
}
