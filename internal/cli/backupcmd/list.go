package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
)

// backupJSON is a backup as --json shows it.
type backupJSON struct {
	ID        string    `json:"id"`
	Time      time.Time `json:"time,omitzero"`
	Cluster   string    `json:"cluster"`
	Full      bool      `json:"full"`
	Encrypted bool      `json:"encrypted"`
	Volumes   int       `json:"volumes"`
	Skipped   int       `json:"skipped_volumes,omitempty"`
	Files     uint64    `json:"files"`
	Bytes     uint64    `json:"bytes"`
	Added     uint64    `json:"added_bytes"`
	Problem   string    `json:"problem,omitempty"`
	Pinned    bool      `json:"pinned,omitempty"`
}

func toJSON(s repo.Status) backupJSON {
	b := backupJSON{ID: s.ID, Pinned: s.Pinned}
	if m := s.Manifest; m != nil {
		b.Time, b.Cluster, b.Full, b.Encrypted, b.Volumes = m.Time, m.Cluster, m.Full(), m.Encrypted(), len(m.Chains)
		b.Files, b.Bytes, b.Added = m.Totals()
		b.Skipped = m.Lost
	}
	if s.Problem != nil {
		b.Problem = printable.String(errs.Line(s.Problem))
	}
	return b
}

func (b backupJSON) kind() string {
	kind := "incremental"
	if b.Full {
		kind = "full"
	}
	if b.Encrypted {
		kind += ", encrypted"
	}
	if b.Pinned {
		kind += ", pinned"
	}
	return kind
}

func listCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list DEST", Short: "List the backups in a destination",
		Long: `List the backups in a destination, the oldest first, and show which of them lack a part. The command
needs neither a cluster nor the private key.`,
		Example: "  sudo unum backup list /mnt/backup/unum",
	}
	asJSON := cmd.Flags().Bool("json", false, "print JSON")
	return onDestination(cmd, "list backups in", func(ctx context.Context, in invocation) error { return listBackups(ctx, in, *asJSON) })
}

// warnOfUnlisted names the backups that a listing omits. They are no rows of it, because a prune may be removing them.
func warnOfUnlisted(ctx context.Context, in invocation, r *repo.Repository) error {
	ids, err := r.Unlisted(ctx)
	for _, id := range ids {
		in.Notef("backup %s is left out, because its manifest is missing; unless a prune is removing it, unum backup restore --backup %[1]s restores it", id)
	}
	return err
}

func listBackups(ctx context.Context, in invocation, asJSON bool) error {
	r, err := in.repository()
	if err != nil {
		return err
	}
	all, err := r.List(ctx)
	if err != nil {
		return err
	}
	if m, err := r.Unfinished(ctx); err != nil {
		return err
	} else if m != nil {
		in.Notef("backup %s is unfinished; unless it is still running, unum backup create resumes it", m.ID)
	}
	if err := warnOfUnlisted(ctx, in, r); err != nil {
		return err
	}
	rows := []backupJSON{}
	for _, s := range all {
		rows = append(rows, toJSON(s))
	}
	if asJSON {
		return cmdenv.JSON(in.cmd.OutOrStdout(), rows)
	}
	w := table.New(in.cmd.OutOrStdout())
	fmt.Fprintln(w, "ID\tTIME\tKIND\tVOLUMES\tFILES\tSIZE\tADDED\tSTATE")
	for _, b := range rows {
		details := "-\t-\t-\t-\t-\t-"
		if !b.Time.IsZero() {
			details = fmt.Sprintf("%s\t%s\t%d\t%d\t%s\t%s", b.Time.Local().Format(time.DateTime), b.kind(), b.Volumes, b.Files, units.Bytes(b.Bytes), units.Bytes(b.Added))
		}
		state := "complete"
		if b.Skipped > 0 {
			state = fmt.Sprintf("without lost volumes (%d)", b.Skipped)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", b.ID, details, cmp.Or(b.Problem, state))
	}
	return w.Flush()
}
