package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path/filepath"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/backup/restore"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
)

// fileJSON is a file of a backup as --json shows it.
type fileJSON struct {
	Path        string    `json:"path"`
	PathBytes   []byte    `json:"path_base64,omitempty"` // if the path is not UTF-8
	Type        string    `json:"type"`
	Mode        string    `json:"mode"` // in octal
	UID         uint32    `json:"uid"`
	GID         uint32    `json:"gid"`
	Size        uint64    `json:"size"`
	Modified    time.Time `json:"modified"`
	Target      string    `json:"target,omitempty"`
	TargetBytes []byte    `json:"target_base64,omitempty"` // likewise
	FirstBackup string    `json:"first_backup"`
	LastBackup  string    `json:"last_backup"`
}

var fileTypes = map[uint32]string{unix.S_IFREG: "file", unix.S_IFDIR: "directory", unix.S_IFLNK: "symlink",
	unix.S_IFIFO: "fifo", unix.S_IFSOCK: "socket", unix.S_IFCHR: "char-device", unix.S_IFBLK: "block-device"}

func toFileJSON(e restore.Entry) fileJSON {
	f := fileJSON{Path: e.Path, Type: fileTypes[e.Mode&unix.S_IFMT], Mode: fmt.Sprintf("%04o", e.Mode&^unix.S_IFMT), UID: e.Uid, GID: e.Gid,
		Size: e.Size, Modified: time.Unix(0, e.Mtime), Target: e.Target, FirstBackup: e.First, LastBackup: e.Last}
	if !utf8.ValidString(e.Path) {
		f.PathBytes = []byte(e.Path)
	}
	if !utf8.ValidString(e.Target) {
		f.TargetBytes = []byte(e.Target)
	}
	return f
}

func lsCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls DEST [PATH]", Short: "List the files in a backup, or the versions of a file",
		Long: `If PATH is a directory in the latest backup, list the files in it. Otherwise, list the versions of PATH
in all backups, the oldest first. With --backup, look only at that backup; PATH then defaults to the
top of the shared file system. With neither, list the backups, as unum backup list does.

The command needs no cluster. Owners are cluster UIDs and GIDs.`,
		Example: "  sudo unum backup ls /mnt/backup/unum /unum/home/ana --identity backup.key\n" +
			"  sudo unum backup ls /mnt/backup/unum /unum/home/ana/thesis.tex --identity backup.key",
	}
	addIdentityFlag(cmd)
	id := cmd.Flags().String("backup", "", "look only at the backup with this `ID`")
	asJSON := cmd.Flags().Bool("json", false, "print JSON")
	onDestination(cmd, "list backups in", func(ctx context.Context, in invocation) (err error) {
		path := cmd.Flags().Arg(1)
		if cmd.Flags().NArg() == 1 && *id == "" {
			return listBackups(ctx, in, *asJSON)
		}
		l := restore.Lister{Progress: in.meter}
		if l.Repository, l.Keys, err = in.withKeys(); err != nil {
			return err
		}
		if *id == "" {
			if err := warnOfUnlisted(ctx, in, l.Repository); err != nil {
				return err
			}
		}
		entries, err := l.List(ctx, *id, path)
		if in.End(); err != nil && len(entries) == 0 {
			return err
		}
		return cmp.Or(printFiles(cmd.OutOrStdout(), entries, *asJSON), err)
	})
	cmd.Args = cobra.RangeArgs(1, 2)
	return cmd
}

func printFiles(out io.Writer, entries []restore.Entry, asJSON bool) error {
	rows := []fileJSON{}
	for _, e := range entries {
		rows = append(rows, toFileJSON(e))
	}
	if asJSON {
		return cmdenv.JSON(out, rows)
	}
	w := table.New(out)
	fmt.Fprintln(w, "BACKUP\tTYPE\tMODE\tOWNER\tSIZE\tMODIFIED\tNAME")
	for _, f := range rows {
		name, size := volumeio.Quote(filepath.Base(f.Path)), "-"
		if f.Target != "" {
			name += " -> " + volumeio.Quote(f.Target)
		}
		if f.Type == fileTypes[unix.S_IFREG] {
			size = units.Bytes(f.Size)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d:%d\t%s\t%s\t%s\n", f.LastBackup, f.Type, f.Mode, f.UID, f.GID, size, f.Modified.Format(time.DateTime), name)
	}
	return w.Flush()
}
