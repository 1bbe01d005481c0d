package restore

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// restoreCluster restores all volumes and definitions onto a new cluster. Class NotEmpty: the cluster is in use.
func (r *restorer) restoreCluster(ctx context.Context) error {
	client := r.cluster.Client
	definitions, err := r.Backup.ReadDefinitions(ctx)
	if errs.Has(err, errs.Corrupt) {
		return errs.E(errs.Corrupt, "", "", "%s; its volumes can still be restored one by one with --volume", errs.Line(err))
	} else if err != nil {
		return err
	}
	if _, err := importDefinitions(ctx, client, definitions, &api.ImportRequest{Check: true}); err != nil {
		return err
	}
	if err := r.verify(ctx); err != nil {
		return err
	}
	begun, err := importDefinitions(ctx, client, definitions, &api.ImportRequest{})
	if err != nil {
		return err
	}
	r.printNotes(begun.Notes)
	for _, v := range r.Backup.Volumes {
		if begun.FilesDone {
			if err := r.recallLosses(ctx, v); err != nil {
				return err
			}
			continue
		}
		to := &volumeio.Receiver{Volume: v.Name, At: filepath.Join(r.cluster.Mount, string(v.Path)), Force: true, KeepDiscarded: true, NewCluster: true}
		if r.damage.losses > 0 { // the directory may be among the losses
			if err := os.MkdirAll(filepath.Dir(to.At), 0o700); err != nil {
				return errs.Wrap(err, "volume", v.Name)
			}
		}
		if err := r.receive(ctx, v, to); err != nil {
			return errs.Wrap(err, "volume", v.Name)
		}
	}
	r.Progress.Begin("restoring the definitions", 0)
	finished, err := importDefinitions(ctx, client, definitions, &api.ImportRequest{Finish: true})
	if err != nil {
		return err
	}
	r.printNotes(finished.Notes)
	for _, v := range r.Backup.Volumes {
		r.dropSnapshots(ctx, v, v.Name)
	}
	r.Progress.Notef("to continue the backups in %s from this cluster, run unum backup create once with --adopt", r.Destination)
	return nil
}

func (r *restorer) printNotes(lines []string) {
	for _, line := range lines {
		r.Progress.Notef("%s", line)
	}
}

// verify finds damage while the cluster can still take another backup instead. It refuses the backup only if files are
// lost and there is such a choice, because services would start without those files.
func (r *restorer) verify(ctx context.Context) error {
	for _, v := range r.Backup.Volumes {
		if err := r.Backup.Has(v); err != nil {
			return err
		}
	}
	if r.NoVerify {
		return nil
	}
	r.Progress.Notef("verifying backup %s before restoring it", r.Backup.ID)
	result, err := r.Repository.Verify(ctx, r.Backup.ID, r.Keys)
	if errs.Has(err, errs.NotFound) { // only its manifest is missing, or Open would have failed
		return nil
	} else if err != nil || result[0].Problem == nil || errors.Is(result[0].Problem, repo.ErrOmitted) {
		return err
	}
	other, err := r.earlierBackup(ctx)
	if err != nil || other == "" {
		return err
	}
	for _, v := range r.Backup.Volumes {
		if err := r.findLosses(ctx, v); err != nil {
			return err
		}
	}
	if r.damage.first == nil {
		return nil
	}
	return errs.E(errs.Corrupt, "", "", "%s; nothing was restored, because backup %s shows no damage; to restore the intact files of this one instead, add --no-verify",
		errs.Line(r.damage.err()), other)
}

// earlierBackup returns the latest backup of the same cluster before this one in which no damage is known, or "".
func (r *restorer) earlierBackup(ctx context.Context) (id string, _ error) {
	all, err := r.Repository.List(ctx)
	for _, s := range all {
		if s.ID < r.Backup.ID && s.Problem == nil && s.Manifest.Cluster == r.Backup.Cluster {
			id = s.ID
		}
	}
	return id, err
}

// recallLosses names again what an interrupted restore has lost of a volume.
func (r *restorer) recallLosses(ctx context.Context, v repo.Volume) error {
	salvaged, err := r.received(ctx, []repo.Archive{r.salvageSnapshot(v)}, v.Name)
	if err != nil || len(salvaged) == 0 {
		return err
	}
	return r.findLosses(ctx, v)
}

// importDefinitions sends the definitions to the daemon for one phase. With Check, the daemon only says whether it would
// accept them. With Finish, it restores everything that needs the files. With neither, it restores users and settings.
func importDefinitions(ctx context.Context, c *api.Client, document []byte, phase *api.ImportRequest) (*api.ImportResponse, error) {
	stream, err := c.Backups.Import(ctx)
	if err != nil {
		return nil, err
	}
	w := api.ChunkWriter(func(b []byte) error {
		return stream.Send(&api.ImportRequest{Data: b, Finish: phase.Finish, Check: phase.Check})
	})
	if _, err := w.Write(document); err != nil && err != io.EOF { // after EOF, the response has the cause
		return nil, err
	}
	return stream.CloseAndRecv()
}
