package main

import (
	_ "embed"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
)

// version is set by the linker (see the Makefile), which knows the commit.
var version = ""

// release is the version number of this source tree, which may not be released yet.
//
//go:embed VERSION
var release string

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprint(cmd.OutOrStdout(), versionLine())
			return err
		},
	}
}

func versionLine() string {
	return fmt.Sprintf("lsnproxy %s (%s, %s/%s)\n", versionText(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// versionText returns the version set by the linker. Without that, as after go install, it derives
// the version from the build information.
func versionText() string {
	if version != "" {
		return version
	}
	info, _ := debug.ReadBuildInfo()
	return versionOf(strings.TrimSpace(release), info)
}

// versionOf derives the version text from the module's version. A tag is returned unchanged. For a
// pseudo-version, the result is the release number plus the commit. For an unknown version
// ("(devel)" or ""), it is the release number alone.
func versionOf(release string, info *debug.BuildInfo) string {
	if info == nil || !strings.HasPrefix(info.Main.Version, "v") {
		return release
	}
	named, dirty := strings.CutSuffix(info.Main.Version, "+dirty")
	parts := strings.Split(named, "-")
	commit := parts[len(parts)-1]
	if len(parts) < 3 || len(commit) != 12 {
		return strings.TrimPrefix(named, "v")
	}
	text := release + "+" + commit[:7]
	if dirty {
		text += ".dirty"
	}
	return text
}
