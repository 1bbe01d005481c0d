package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/backup/salvage"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/member/config"
)

func volumeExport() *cobra.Command {
	var dir, snapshot string
	var with []string
	var list bool
	cmd := &cobra.Command{
		Use: "export [NAME]", Short: "Write a backup of a volume from a stopped node's data directory", Args: cobra.MaximumNArgs(1),
		Long: `Write a full backup of a volume to standard output, as unum volume send does, but from
the data directory of a stopped storage node. It needs no cluster and changes nothing in
the directory. The backup has the latest state that this node knew, or the snapshot that
--snapshot names. Each volume has its own backup; --list prints their names.

A file is left out if the directory lacks any of its content, and its path is printed on
standard error. Exit code 0: the backup has every file; 4: it is valid, but files are left
out; 125: there is no valid backup.`,
		Example: "  sudo unum volume export root > root.backup\n  sudo unum volume export --dir /mnt/old/var/lib/unum --list\n" +
			"  sudo unum volume export src --snapshot night-2026-12-21 | ssh other sudo unum volume receive src",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case list == (len(args) == 1):
				return refuse(cmd, "give either the name of a volume or --list")
			case !list && term.IsTerminal(1):
				return errs.E(errs.Invalid, "export volume", args[0], "standard output is a terminal").WithRemedy("unum %s > FILE", cmdenv.Typed(os.Args[1:]))
			case dir == "":
				l, err := config.Load(config.DefaultFile, &config.Flags{})
				if err != nil {
					return err
				}
				dir = l.Dir
			}
			o, err := salvage.Open(dir)
			if err != nil {
				return err
			}
			defer o.Close() // nothing was written
			if list {
				fmt.Println(strings.Join(o.Volumes(), "\n"))
				return nil
			}
			for _, other := range with {
				if err := o.AddBlocks(other); err != nil {
					return err
				}
			}
			return exportVolume(cmd.Context(), o, args[0], snapshot)
		},
	}
	cmd.Flags().StringVar(&dir, "dir", "", "the data directory (default: that of this machine's node)")
	cmd.Flags().StringArrayVar(&with, "with", nil, "also read from this data directory of another node what --dir lacks; can be repeated")
	cmd.Flags().StringVar(&snapshot, "snapshot", "", "the snapshot to export (default: the latest state)")
	cmd.Flags().BoolVar(&list, "list", false, "print the names of the volumes")
	return cmd
}

func exportVolume(ctx context.Context, o *salvage.Dir, name, snapshot string) error {
	signal.Ignore(syscall.SIGPIPE) // a reader that ends is an error like others
	// A signal does not interrupt a write to a full pipe, and nothing needs to be cleaned up.
	defer context.AfterFunc(ctx, func() { end(ctx, code(ctx, context.Cause(ctx))) })()
	omitted := uint64(0)
	w := bufio.NewWriterSize(os.Stdout, 1<<20)
	err := o.Export(ctx, w, name, snapshot, func(path string) {
		omitted++
		fmt.Fprintf(os.Stderr, "unum: left out: %s\n", pathLine(path))
	})
	if err = cmp.Or(err, w.Flush()); errors.Is(err, syscall.EPIPE) {
		err = errs.E(errs.Unavailable, "", "", "the reader has ended: the backup is not complete")
	}
	if err != nil {
		return errs.Wrap(err, "export volume", name)
	}
	if others := slices.DeleteFunc(o.Volumes(), func(v string) bool { return v == name }); len(others) > 0 {
		fmt.Fprintf(os.Stderr, "unum: other volumes are not in this backup: %s\n", strings.Join(others, ", "))
	}
	if omitted > 0 {
		fmt.Fprintf(os.Stderr, "unum: the backup lacks %s whose content is missing or damaged in this directory; another node's may have it (--with)\n", many(omitted, "file", "files"))
		return cmdenv.Code(fsckCodes["left"])
	}
	return nil
}
