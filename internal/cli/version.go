package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/node"
)

// release is the version of this source, and ends in -dev between releases. scripts/version reads
// this line, and the Makefile replaces the value with that script's more exact one.
var release = "0.6.0-dev"

func version() string { return release }

func versionCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "Print the versions of this program, its data format and its protocols",
		Example: "  unum version\n  unum version --json",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			f := node.FormatVersions()
			platform := runtime.GOOS + "/" + runtime.GOARCH
			if asJSON {
				return cmdenv.JSON(os.Stdout, map[string]any{"version": version(), "go": runtime.Version(), "platform": platform, "formats": f})
			}
			fmt.Printf("unum %s\nbuilt with %s for %s\ndata directory: format %d (%d until an upgrade is finalized)\nbetween nodes: %s\ncluster versions: %s\n",
				version(), runtime.Version(), platform, f.Data, f.UnfinalizedData, strings.Join(f.Protocol, ", "), strings.Join(f.Cluster, ", "))
			return nil
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// manCommand writes the manual, for packages.
func manCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "man DIR",
		Short:   "Write the manual pages into a directory",
		Long:    "Write the manual pages into an existing directory. If SOURCE_DATE_EPOCH is set, the pages\ncarry that date.",
		Example: "  unum man /usr/local/share/man/man1",
		Hidden:  true,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			date := time.Now()
			if e := os.Getenv("SOURCE_DATE_EPOCH"); e != "" {
				n, err := strconv.ParseInt(e, 10, 64)
				if err != nil {
					return errs.E(errs.Invalid, "write the manual", "SOURCE_DATE_EPOCH", "%q is not a number of seconds", e)
				}
				date = time.Unix(n, 0)
			}
			date = date.UTC()
			root := cmd.Root()
			root.DisableAutoGenTag = true // it would bear the day of the build
			root.InitDefaultCompletionCmd()
			head := &doc.GenManHeader{Section: "1", Date: &date, Source: "unum " + version(), Manual: "Unum"}
			err := doc.GenManTree(root, head, filepath.Clean(args[0]))
			return errs.Wrap(err, "write the manual", args[0])
		},
	}
}
