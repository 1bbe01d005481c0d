package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/backup/clusterdefs"
	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

type createFlags struct {
	policy
	options repo.CreateOptions
	asJSON  bool
}

func createCommand() *cobra.Command {
	var f createFlags
	cmd := &cobra.Command{
		Use: "create DEST", Short: "Back up all volumes and the cluster's definitions",
		Long: `Back up all volumes with their settings, and the cluster's definitions. Later backups to the same
destination store only the changes. If the command is interrupted, repeat it to resume.

With --recipient the backup is encrypted with age, and only then includes secrets and access keys.
The --keep flags prune the destination after a successful backup. The command needs root on a
server node.`,
		Example: "  sudo unum backup create /mnt/backup/unum --recipient \"$(age-keygen -y backup.key)\"\n" +
			"  sudo unum backup create s3://backups/unum --credentials s3.env --keep-daily 7",
	}
	f.addFlags(cmd)
	cmd.Flags().BoolVar(&f.options.Full, "full", false, "store everything again, not only the changes")
	cmd.Flags().BoolVar(&f.options.New, "new", false, "start a new repository although earlier backups to DEST are not there")
	cmd.Flags().BoolVar(&f.options.Adopt, "adopt", false, "take over the repository of the cluster that this one replaces")
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
	return onDestination(cmd, "back up to", func(ctx context.Context, in invocation) error {
		if err := errors.Join(f.check(), needRoot("back up the cluster"), outsideCluster(in.dest)); err != nil {
			return err
		}
		retry := &retrier{ask: cmdenv.AskUntil, notef: in.Notef, patience: socket.Patience(socket.Path(), 0), furthest: map[[2]string]int64{}}
		result := &api.BackupResult{Destination: in.dest, Started: timestamppb.Now()}
		err := retry.do(ctx, func(client *api.Client, last bool) error {
			f.options.OmitUnreachable = last
			return f.create(ctx, in, client, retry, result)
		})
		report := func(client *api.Client) error { return fromCluster(clusterdefs.Report(ctx, client, result, err)) }
		if err != nil {
			_ = cmdenv.AskUntil(context.WithoutCancel(ctx), report) // the backup's own error matters more
		} else if unrecorded := retry.do(ctx, func(client *api.Client, _ bool) error { return report(client) }); unrecorded != nil {
			in.Notef("the cluster has not recorded this backup: %s", errs.Line(unrecorded))
		}
		return err
	})
}

// create makes a backup, prunes, and fills in result.
func (f *createFlags) create(ctx context.Context, in invocation, client *api.Client, retry *retrier, result *api.BackupResult) error {
	r, err := in.repository()
	if err != nil {
		return err
	}
	source, err := newCluster(ctx, client, in.meter)
	if err == nil {
		err = volumeio.CheckDestination(ctx, client, "", in.dest)
	}
	if err != nil {
		return fromCluster(err)
	}
	f.options.FullEvery = f.fullEvery
	if f.options.Recipients, err = repo.ParseRecipients(f.recipients); err != nil {
		return err
	}
	in.Begin("locking the destination", 0)
	m, err := r.Create(ctx, watched{source, retry}, f.options)
	if in.End(); errs.Has(err, errs.NoSpace) || errors.Is(err, syscall.EDQUOT) {
		return withRemedy(err, "raise the quota or free space, for example with unum backup prune, and repeat this command to resume")
	} else if m == nil {
		return err
	}
	var partial error // pruning continues, or one lost file would fill the destination
	if err != nil {
		partial = errs.E(errs.Corrupt, "", "", "backup %s is %w", m.ID, err).WithRemedy("start any stopped nodes, or replace or remove those files, and repeat this command; unum fsck lists lost files")
	}
	b := toJSON(repo.Status{ID: m.ID, Manifest: m})
	if result.Id, result.Bytes = b.ID, b.Added; f.asJSON {
		err = cmdenv.JSON(in.cmd.OutOrStdout(), b)
	} else {
		_, err = fmt.Fprintf(in.cmd.OutOrStdout(), "backup %s (%s): %d files, %s; wrote %s\n", b.ID, b.kind(), b.Files, units.Bytes(b.Bytes), units.Bytes(b.Added))
	}
	if err != nil || f.keep == (repo.Retention{}) {
		return errors.Join(partial, err)
	}
	in.Begin("pruning", 0)
	removed, err := r.Prune(ctx, repo.PruneOptions{Keep: f.keep})
	for _, id := range removed {
		in.Notef("removed backup %s", id)
	}
	return errors.Join(partial, errs.Wrap(err, "the backup is stored, but pruning failed", ""))
}
