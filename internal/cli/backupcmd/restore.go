package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/clusterdefs"
	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// restore is one run of unum backup restore.
type restore struct {
	id, volume, as, path, to string
	force, noVerify          bool

	invocation
	repo    *repo.Repository
	keys    repo.Identities
	backup  *repo.Backup
	cluster *cluster
}

func restoreCommand() *cobra.Command {
	var r restore
	cmd := &cobra.Command{
		Use: "restore DEST", Short: "Restore the whole cluster, a volume or a path",
		Long: `Restore the latest backup onto a new cluster of any size: users, then volumes, then everything
that uses them. A cluster that is in use is refused. With --volume, restore one volume as a new
volume. With --path, restore one file or directory, which also works without a cluster.

The command needs root and overwrites nothing. If it is interrupted, repeat it.`,
		Example: "  sudo unum backup restore /mnt/backup/unum --identity backup.key\n" +
			"  sudo unum backup restore /mnt/backup/unum --volume src --as src-old\n" +
			"  sudo unum backup restore /mnt/backup/unum --path /unum/home/ana/thesis.tex --to /tmp",
	}
	addIdentityFlag(cmd)
	cmd.Flags().StringVar(&r.id, "backup", "", "restore the backup with this `ID` (default: the latest)")
	cmd.Flags().StringVar(&r.volume, "volume", "", "restore only the volume with this `NAME`")
	cmd.Flags().StringVar(&r.as, "as", "", "give the restored volume this `NAME`")
	cmd.Flags().StringVar(&r.path, "path", "", "restore only the file or directory at this `PATH`")
	cmd.Flags().StringVar(&r.to, "to", "", "put the file, directory or volume at this `PATH` (default: where it was)")
	cmd.Flags().BoolVar(&r.force, "force", false, "continue an interrupted --volume, discarding changes made to it since")
	cmd.Flags().BoolVar(&r.noVerify, "no-verify", false, "do not read the whole backup before changing the new cluster")
	return onDestination(cmd, "restore from", func(ctx context.Context, in invocation) error {
		r.invocation = in
		if err := cmp.Or(r.check(), needRoot("restore the owners of files")); err != nil {
			return err
		}
		what, err := r.run(ctx)
		if r.backup != nil {
			defer r.backup.Close()
		}
		var lacking error
		if err == nil || r.path != "" && r.backup != nil && errs.Has(err, errs.NotFound) {
			lacking = r.reportOmitted(ctx)
		}
		if in.End(); errs.Has(err, errs.Corrupt) {
			return withRemedy(err, "unum backup verify, then choose an intact backup with --backup ID")
		} else if err != nil {
			return err
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "restored %s from backup %s of %s\n", what, r.backup.ID, r.backup.Time.Local().Format(time.DateTime))
		return cmp.Or(lacking, err)
	})
}

func (r *restore) check() error {
	switch {
	case r.volume != "" && r.path != "":
		return errors.New("--volume and --path exclude each other; give --path the full path, as in /unum/src/main.c")
	case r.volume == "" && (r.as != "" || r.force):
		return errors.New("--as and --force need --volume")
	case r.volume == "" && r.path == "" && r.to != "":
		return errors.New("--to needs --path or --volume")
	}
	return nil
}

// run returns what it has restored.
func (r *restore) run(ctx context.Context) (what string, err error) {
	if r.repo, r.keys, err = r.withKeys(); err != nil {
		return "", err
	}
	if r.backup, err = r.repo.Open(ctx, r.id, r.keys); err != nil {
		return "", err
	}
	if r.path != "" {
		return r.onePath(ctx)
	}
	what, do := "the cluster", r.wholeCluster
	if r.volume != "" {
		what, do = "volume "+cmp.Or(r.as, r.volume), r.oneVolume
	}
	return what, cmdenv.AskUntil(ctx, func(client *api.Client) (err error) {
		if r.cluster, err = newCluster(ctx, client, r.meter); err != nil {
			return err
		}
		return do(ctx)
	})
}

// reportOmitted names the requested files that the backup lacks, and is an error if there are any.
func (r *restore) reportOmitted(ctx context.Context) (lacking error) {
	wanted, err := filepath.Abs(cmp.Or(r.path, r.backup.Mount))
	if err != nil {
		return err
	}
	if names := lostAt(r.backup, wanted); r.volume == "" && len(names) > 0 {
		lost := volumeio.Quote(strings.Join(names, ", "))
		r.Notef("not in the backup: the files of the lost volumes %s", lost)
		lacking = errs.E(errs.Corrupt, "", "", "backup %s lacks volumes that were lost then: %s", r.backup.ID, lost).
			WithRemedy("restore each from an earlier backup with --backup ID --volume NAME")
	}
	for _, v := range r.backup.Volumes {
		if r.volume != "" && r.volume != v.Name {
			continue
		}
		paths, err := r.backup.Omitted(ctx, v)
		if err != nil {
			return err
		}
		for _, p := range paths {
			path := filepath.Join(r.backup.Mount, string(v.Path), p)
			_, inside := below(wanted, path)
			if _, above := below(path, wanted); !inside && !above {
				continue
			}
			if p == "" {
				path = "more files of volume " + v.Name + " than it can list"
			}
			r.Notef("not in the backup: %s", repo.Abbreviate(path))
			lacking = errs.E(errs.Corrupt, "", "", "backup %s is %w", r.backup.ID, repo.ErrOmitted).WithRemedy("restore those files from an earlier backup with --backup ID --path PATH")
		}
	}
	return lacking
}

// lostAt names the lost volumes that were mounted at, above or below a path.
func lostAt(b *repo.Backup, wanted string) (names []string) {
	for _, v := range b.LostVolumes {
		path := filepath.Join(b.Mount, string(v.Path))
		_, inside := below(wanted, path)
		if _, above := below(path, wanted); inside || above && len(v.Path) > 0 {
			names = append(names, v.Name)
		}
	}
	return names
}

func (r *restore) wholeCluster(ctx context.Context) error {
	client := r.cluster.client
	definitions, err := r.backup.ReadDefinitions(ctx)
	if err != nil {
		return err
	}
	if err := clusterdefs.Check(ctx, client, definitions); err != nil {
		return err
	}
	if err := r.verify(ctx); err != nil {
		return err
	}
	begun, err := clusterdefs.Begin(ctx, client, definitions)
	if err != nil {
		return err
	}
	r.notes(begun.Notes)
	for _, v := range r.backup.Volumes {
		if begun.FilesDone {
			break
		}
		to := &volumeio.Receiver{Volume: v.Name, At: filepath.Join(r.cluster.mount, string(v.Path)), Force: true, KeepDiscarded: true, NewCluster: true}
		if err := r.receive(ctx, v, to); err != nil {
			return errs.Wrap(err, "volume", v.Name)
		}
	}
	r.Begin("restoring the definitions", 0)
	finished, err := clusterdefs.Finish(ctx, client, definitions)
	if err != nil {
		return err
	}
	r.notes(finished.Notes)
	for _, v := range r.backup.Volumes {
		r.dropSnapshots(ctx, v, v.Name)
	}
	r.Notef("to continue the backups in %s from this cluster, run unum backup create once with --adopt", r.dest)
	return nil
}

func (r *restore) notes(lines []string) {
	for _, line := range lines {
		r.Notef("%s", line)
	}
}

// verify finds damage while the cluster can still take another backup instead.
func (r *restore) verify(ctx context.Context) error {
	if err := r.backup.Complete(ctx, r.backup.Volumes...); err != nil || r.noVerify {
		return err
	}
	r.Notef("verifying backup %s before restoring it", r.backup.ID)
	result, err := r.repo.Verify(ctx, r.backup.ID, r.keys)
	if err != nil || errors.Is(result[0].Problem, repo.ErrOmitted) {
		return err
	}
	return result[0].Problem
}

func (r *restore) oneVolume(ctx context.Context) error {
	var names []string
	for _, v := range r.backup.Volumes {
		names = append(names, v.Name)
	}
	i := slices.Index(names, r.volume)
	if i < 0 {
		return errs.E(errs.NotFound, "", "", "backup %s has no volume %q, only %s", r.backup.ID, r.volume, volumeio.Quote(strings.Join(names, ", ")))
	}
	v := r.backup.Volumes[i]
	to, err := r.receiverFor(ctx, v)
	if err == nil {
		err = r.backup.Complete(ctx, v)
	}
	if err == nil {
		err = r.receive(ctx, v, to)
	}
	switch {
	case err == nil:
		r.dropSnapshots(ctx, v, to.Volume)
	case errs.Has(err, errs.NotEmpty):
		err = errs.E(errs.NotEmpty, "", "", "volume %s exists and is in use", to.Volume).WithRemedy("add --as NAME to restore it as another volume, or delete that one first")
	case errs.Has(err, errs.Busy) && !r.force:
		err = withRemedy(err, "if an earlier restore was interrupted, add --force, which discards the changes made to the volume since")
	}
	return err
}

// receiverFor says where a single volume goes. Class NotEmpty: that volume was itself backed up.
func (r *restore) receiverFor(ctx context.Context, v repo.Volume) (to *volumeio.Receiver, err error) {
	to = &volumeio.Receiver{Volume: cmp.Or(r.as, v.Name), Force: r.force}
	if r.to != "" {
		if to.At, err = resolveParent(r.to); err != nil {
			return to, err
		}
	} else if r.as == "" {
		to.At = filepath.Join(r.cluster.mount, string(v.Path))
	}
	volumes, err := r.cluster.volumes(ctx)
	// The originals have the backup's snapshot, which would pass for progress.
	if old := volumes[to.Volume]; old != nil && r.cluster.id == r.backup.Cluster &&
		slices.ContainsFunc(r.backup.Volumes, func(v repo.Volume) bool { return v.Number == old.Id }) {
		err = errs.NotEmpty.Err()
	}
	return to, err
}

// received returns the positions in v's chain whose snapshots a volume has, in order.
func (r *restore) received(ctx context.Context, v repo.Volume, volume string) (positions []int, err error) {
	snapshots, err := r.cluster.Snapshots(ctx)
	for i, a := range r.backup.Archives(v) {
		if slices.ContainsFunc(snapshots, func(s repo.Snapshot) bool { return s.Volume == volume && s.Name == a.Snapshot && s.Time == a.Taken }) {
			positions = append(positions, i)
		}
	}
	return positions, err
}

// receive applies the archives of v that an interrupted restore has not applied.
func (r *restore) receive(ctx context.Context, v repo.Volume, to *volumeio.Receiver) error {
	to.Client, to.DropBase, to.Settings, to.Err = r.cluster.client, true, true, r.cmd.ErrOrStderr()
	if err := to.DropUnchecked(ctx); err != nil {
		return err
	}
	done, err := r.received(ctx, v, to.Volume)
	next := slices.Max(append(done, -1)) + 1
	if err != nil || next == len(r.backup.Archives(v)) {
		if err == nil && r.volume != "" { // it may have changed since, or lack its settings
			err = errs.NotEmpty.Err()
		}
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return to.Receive(ctx, r.backup.ReadChain(ctx, v, next))
}

// dropSnapshots deletes the snapshots that recorded the progress. They would hold space for ever.
func (r *restore) dropSnapshots(ctx context.Context, v repo.Volume, volume string) {
	done, err := r.received(ctx, v, volume)
	for _, i := range done {
		err = errors.Join(err, r.cluster.DeleteSnapshot(ctx, volume, r.backup.Archives(v)[i].Snapshot))
	}
	if err != nil {
		r.Notef("volume %s keeps a snapshot that you can delete: %s", volume, errs.Line(err))
	}
}
