package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

func duCommand() *cobra.Command {
	req := &api.UsageRequest{}
	var asJSON, total, sorted bool
	cmd := &cobra.Command{
		Use: "du [PATH...]", Short: "Show the space used by the files below a path", Example: "  unum du -s /unum/home/*\n  unum du -d 2 --sort /unum | head\n  unum du -a --json src",
		Long: `Show the space used by the files below a path (by default the current directory). It does
not visit each file, so it counts a million files in seconds.

  SIZE       the bytes written, before replication (du rounds each file up to 512 bytes)
  ON DISKS   the space that all copies use; < marks an upper bound, if content is compressed
  FILES      the number of files and directories

A file with several hard links counts once. Volumes mounted below the path are included unless
-x is given. Writes made on other nodes in the last two seconds may be missing.

The exit code is 1 if something could not be counted. The command names it and shows the rest.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if total {
				req.Depth = 0
			}
			if len(args) == 0 {
				args = []string{"."}
			}
			list, out := []view.UsageJSON{}, bufio.NewWriter(os.Stdout)
			keeps := asJSON || sorted
			if !asJSON {
				fmt.Fprintf(out, usageLine, "SIZE", "ON DISKS", "FILES", "PATH")
			}
			failed, err := count(cmd.Context(), req, args, func(u view.UsageJSON) {
				if keeps {
					list = append(list, u)
				} else {
					showUsage(out, u)
				}
			})
			if err != nil {
				return err
			}
			if sorted {
				slices.SortStableFunc(list, func(a, b view.UsageJSON) int { return cmp.Compare(b.Bytes, a.Bytes) })
			}
			if asJSON {
				err = cmdenv.JSON(os.Stdout, list)
			} else {
				for _, u := range list {
					showUsage(out, u)
				}
				err = out.Flush()
			}
			if err == nil && failed {
				return cmdenv.Code(1)
			}
			return err
		},
	}
	f := cmd.Flags()
	f.BoolVarP(&total, "summarize", "s", false, "show only a total for each path, like -d 0")
	f.Uint32VarP(&req.Depth, "max-depth", "d", math.MaxInt32, "show directories only down to this depth")
	f.BoolVarP(&req.All, "all", "a", false, "show files as well as directories")
	f.BoolVarP(&req.One, "one-file-system", "x", false, "skip volumes mounted below the path")
	f.BoolVar(&sorted, "sort", false, "sort by size, largest first")
	f.BoolVar(&asJSON, "json", false, "as JSON")
	humanFlag(cmd)
	f.Lookup("max-depth").DefValue = "0" // which is not shown
	return cmd
}

const usageLine = "%-9s  %-9s  %-9v  %s\n"

func showUsage(out io.Writer, u view.UsageJSON) {
	fmt.Fprintf(out, usageLine, units.Bytes(u.Bytes), onDisks(u.Disk, u.Compressed), u.Files, seen(u.Path))
}

// count asks for what is at some paths, and says on standard error what could not be counted.
func count(ctx context.Context, req *api.UsageRequest, paths []string, tell func(view.UsageJSON)) (failed bool, err error) {
	problem := func(at string, why any) {
		failed = true
		fmt.Fprintf(os.Stderr, "unum: du: %s: %v\n", seen(at), why)
	}
	var asked []string
	for _, p := range paths {
		at, err := filepath.Abs(p)
		if err == nil {
			at, err = filepath.EvalSymlinks(at) // as the caller sees it
		}
		if pe := (*os.PathError)(nil); errors.As(err, &pe) {
			err = pe.Err
		}
		if err != nil {
			problem(p, err)
			continue
		}
		asked, req.Paths = append(asked, p), append(req.Paths, []byte(at))
	}
	if len(asked) == 0 {
		return failed, nil
	}
	return failed, cmdenv.Connect(ctx, func(c *api.Client) error {
		s, err := c.Volumes.Usage(ctx, req)
		for err == nil {
			var part *api.UsageResponse
			if part, err = s.Recv(); err != nil {
				break
			}
			for _, e := range part.Entries {
				if int(e.Asked) >= len(asked) {
					return errs.E(errs.Corrupt, "du", "", "the daemon sent an unexpected answer")
				}
				u := view.UsageJSON{Path: filepath.Join(asked[e.Asked], string(e.Path)), Files: e.Files, Bytes: e.Bytes, Disk: e.DiskBytes, Compressed: e.Compressed, Problem: e.Problem}
				if e.Problem != "" {
					problem(u.Path, e.Problem)
				}
				if e.Problem == "" || e.Files > 0 {
					tell(u)
				}
			}
		}
		if err == io.EOF {
			return nil
		}
		return err
	})
}
