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
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/view"
	"github.com/unum-os/unum/internal/node/health"
)

func duCommand() *cobra.Command {
	req := &api.UsageRequest{}
	var asJSON, total, sorted bool
	cmd := &cobra.Command{
		Use: "du [PATH...]", Short: "Show how much the files below a path take", Example: "  unum du -s /unum/home/*\n  unum du -d 2 --sort /unum | head\n  unum du -a --json src",
		Long: `Show how much the files below a path take, without looking at each of them: a million
are counted in seconds. Without a path it is this directory.

SIZE is what was written of the files, each byte counted once (du rounds each file up
to half a KiB). ON DISKS is what that takes on all disks together, with its copies: at most,
with a <, where a volume is compressed. FILES counts directories, too.
A file with several names counts once. Other volumes that stand below are counted, unless
-x is said. What other nodes have written in the last two seconds may be missing.

Exit code 1: something could not be counted. It is said what, and the rest is shown.`,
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
				err = printJSON(list)
			} else {
				for _, u := range list {
					showUsage(out, u)
				}
				err = out.Flush()
			}
			if err == nil && failed {
				return coded(1)
			}
			return err
		},
	}
	f := cmd.Flags()
	f.BoolVarP(&total, "summarize", "s", false, "only the paths themselves, as -d 0")
	f.Uint32VarP(&req.Depth, "max-depth", "d", math.MaxInt32, "directories so deep below a path only")
	f.BoolVarP(&req.All, "all", "a", false, "files too, not directories alone")
	f.BoolVarP(&req.One, "one-file-system", "x", false, "not other volumes that stand below")
	f.BoolVar(&sorted, "sort", false, "the largest first")
	f.BoolVar(&asJSON, "json", false, "as JSON")
	humanFlag(cmd)
	f.Lookup("max-depth").DefValue = "0" // which is not shown
	return cmd
}

const usageLine = "%-9s  %-9s  %-9v  %s\n"

func showUsage(out io.Writer, u view.UsageJSON) {
	fmt.Fprintf(out, usageLine, health.Bytes(u.Bytes), onDisks(u.Disk, u.Compressed), u.Files, seen(u.Path))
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
	return failed, withDaemon(ctx, socket.Path(), func(c *api.Client) error {
		s, err := c.Volumes.Usage(ctx, req)
		for err == nil {
			var part *api.UsageResponse
			if part, err = s.Recv(); err != nil {
				break
			}
			for _, e := range part.Entries {
				if int(e.Asked) >= len(asked) {
					return errs.E(errs.Corrupt, "du", "", "the daemon answers what was not asked")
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
