package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/volume/lostfiles"
)

func lostCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "lost",
		Short: "List, restore and drop changes that this node could not flush or has discarded",
		Long: `When a node is cut off for more than 90 seconds, other nodes may take over the
files it was changing. If they do, or if the volume's leader changes meanwhile, the
node cannot flush its unsynced writes, and its programs get an I/O error on those
files. Otherwise the node resumes and loses nothing.

The node keeps such writes on its own disk until you drop them. Restore them to
another directory, compare them with the files in /unum, and then drop them.
A node that restores a checkpoint also keeps the writes that it rolls back. The
job normally repeats those writes, so you can drop them.

The node also keeps the files of aborted transactions until you drop them, and for
up to a week the versions that its programs have replaced unseen in session volumes.

Root sees all lost changes. Other users see those of their own files and transactions.`,
		Example: "  unum lost list\n  unum lost show 3\n  unum lost restore 3 --to /unum/home/ana/found\n  unum lost drop 3",
	}
	root.AddCommand(lostList(), lostShow(), lostRestore(), lostDrop())
	return root
}

// restJSON is what one loss left, as --json shows it.
type restJSON struct {
	ID    uint64    `json:"id"`
	Time  time.Time `json:"time"`
	Owner uint32    `json:"owner_uid"`
	Files int64     `json:"files"`
	Bytes int64     `json:"bytes"`
	Why   string    `json:"why"`
	Part  bool      `json:"incomplete"`
	Held  bool      `json:"in_memory_only"`

	Expires time.Time `json:"expires,omitzero"`
}

func lostList() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List the lost changes that this node keeps", Args: cobra.NoArgs, Example: "  unum lost list\n  unum lost list --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Lost.List(ctx, &api.ListLostRequest{})
				if err != nil {
					return err
				}
				list := []restJSON{}
				w := table.New(os.Stdout)
				fmt.Fprintln(w, "ID\tTIME\tUID\tFILES\tBYTES\tWHY")
				for _, x := range r.Rests {
					list = append(list, restJSON{x.Id, x.Time.AsTime(), x.Owner, x.Files, x.Bytes, x.Why, x.Part, x.Held, time.Time{}})
					why := printable.String(x.Why)
					if x.Expires != nil && x.Expires.AsTime().UnixNano() != lostfound.Never {
						list[len(list)-1].Expires = x.Expires.AsTime()
						why += " (expires " + x.Expires.AsTime().Local().Format(time.DateOnly) + ")"
					}
					if x.Part && x.Expires != nil {
						why += " (incomplete: the later changes did not fit)"
					} else if x.Part {
						why += " (incomplete: the daemon ended while saving it)"
					}
					if x.Held {
						why += " (in memory only: this node's disk is full)"
					}
					fmt.Fprintf(w, "%d\t%s\t%d\t%d\t%d\t%s\n", x.Id, x.Time.AsTime().Local().Format(time.DateTime), x.Owner, x.Files, x.Bytes, why)
				}
				if asJSON {
					return cmdenv.JSON(os.Stdout, list)
				}
				return w.Flush()
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func restID(s string) (uint64, error) {
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil || n == 0 {
		return 0, errs.E(errs.Invalid, "", "", "%q: want a number, as unum lost list shows them", s)
	}
	return n, nil
}

// lostFileJSON is a file of which changes were lost, as --json shows it.
type lostFileJSON struct {
	Path    string      `json:"path"` // in the tree, as last known
	Inode   uint64      `json:"inode"`
	Size    uint64      `json:"size"`
	Mode    string      `json:"mode"`
	UID     uint32      `json:"uid"`
	GID     uint32      `json:"gid"`
	Mtime   time.Time   `json:"mtime"`
	Changed [][2]uint64 `json:"changed"` // offset and length, in the order of writing
	Tree    string      `json:"tree"`    // what the tree has now
}

func lostShow() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "show ID", Short: "Show the affected files and the ranges that were written", Args: cobra.ExactArgs(1), Example: "  unum lost show 3\n  unum lost show --json 3",
		Long: `Show the files as programs on this node saw them, with the ranges that they wrote. The
last column shows the file's current state in /unum:

  unchanged   it has none of these changes
  in part     it has the earlier changes but not the later ones
  committed   it has all the changes; only the acknowledgement was lost
  changed     others have changed it since
  removed     it no longer exists
  absent      an aborted transaction has created it
  ?           the shared file system is unavailable`,
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := restID(args[0])
			if err != nil {
				return err
			}
			list := []*lostFileJSON{}
			addFile := func(f *api.LostFile) error {
				list = append(list, &lostFileJSON{Path: string(f.Path), Inode: f.Inode, Size: f.Size, Mode: fmt.Sprintf("%04o", f.Mode&07777), UID: f.Uid, GID: f.Gid,
					Mtime: f.Mtime.AsTime(), Changed: [][2]uint64{}, Tree: f.Fate})
				return nil
			}
			addPiece := func(p *api.ReadLostResponse) error {
				f := list[len(list)-1]
				f.Changed = append(f.Changed, [2]uint64{p.Offset, p.Length})
				return nil
			}
			if err := cmdenv.Connect(cmd.Context(), func(c *api.Client) error {
				return lostfiles.Read(cmd.Context(), c, id, false, addFile, addPiece)
			}); err != nil {
				return err
			}
			if asJSON {
				return cmdenv.JSON(os.Stdout, list)
			}
			w := table.New(os.Stdout)
			fmt.Fprintln(w, "FILE\tSIZE\tMODE\tMODIFIED\tWRITTEN\tCURRENT STATE")
			for _, f := range list {
				fate := f.Tree
				if fate == "" {
					fate = "?"
				}
				fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\t%s\n", lostfiles.Name(f.Path, f.Inode), f.Size, f.Mode, f.Mtime.Local().Format(time.DateTime), ranges(f.Changed), fate)
			}
			return w.Flush()
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// ranges says which bytes, the first few at most.
func ranges(rs [][2]uint64) string {
	const most = 3 // so that a line stays one
	var out []string
	for i, r := range rs {
		if i == most {
			out = append(out, fmt.Sprintf("%d more", len(rs)-most))
			break
		}
		out = append(out, fmt.Sprintf("%d-%d", r[0], r[0]+r[1]-1))
	}
	if len(rs) == 0 {
		return "-"
	}
	return strings.Join(out, ",")
}

func lostRestore() *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use: "restore ID", Short: "Write the files, as programs on this node saw them, to a new directory", Args: cobra.ExactArgs(1),
		Long: `Write the files, as programs on this node saw them, to a new directory. Existing files are
never overwritten. Each restored file includes its earlier content.

If some of that content is gone, because others have changed the file since or no
node stores it any more, the file is written as NAME.incomplete with zeros in those
ranges. The command then lists the ranges and exits with 1. A file that a transaction
was still writing gets that name too. Either way the node keeps the changes until
you drop them or they expire.`,
		Example: "  unum lost restore 3\n  unum lost restore 3 --to /unum/home/ana/found",
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := restID(args[0])
			if err != nil {
				return err
			}
			if to == "" {
				if err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
					st, err := c.Node.Status(ctx, &api.StatusRequest{})
					if err == nil {
						to = filepath.Join(st.Mount, fmt.Sprintf("lost-%v-%d", ids.Node(st.Node), id))
					}
					return err
				}); err != nil {
					return err
				}
			}
			err = lostfiles.Restore(cmd.Context(), cmdenv.Connect, id, to, os.Stdout, os.Stderr)
			if errors.Is(err, lostfiles.ErrPartial) {
				return cmdenv.Code(1)
			}
			return err
		},
	}
	cmd.Flags().StringVar(&to, "to", "", "the directory to create (default: lost-NODE-ID at the top of /unum)")
	return cmd
}

func lostDrop() *cobra.Command {
	return &cobra.Command{
		Use: "drop ID...", Short: "Delete lost changes permanently", Args: cobra.MinimumNArgs(1), Example: "  unum lost drop 3",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				for _, a := range args {
					id, err := restID(a)
					if err != nil {
						return err
					}
					if _, err := c.Lost.Drop(ctx, &api.DropLostRequest{Id: id}); err != nil {
						return err
					}
				}
				return nil
			})
		},
	}
}
