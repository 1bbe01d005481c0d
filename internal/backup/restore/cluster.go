package restore

import (
	"context"
	"errors"
	"io"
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
	if err != nil {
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
			break
		}
		to := &volumeio.Receiver{Volume: v.Name, At: filepath.Join(r.cluster.Mount, string(v.Path)), Force: true, KeepDiscarded: true, NewCluster: true}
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

// verify finds damage while the cluster can still take another backup instead.
func (r *restorer) verify(ctx context.Context) error {
	if err := r.Backup.Complete(ctx, r.Backup.Volumes...); err != nil || r.NoVerify {
		return err
	}
	r.Progress.Notef("verifying backup %s before restoring it", r.Backup.ID)
	result, err := r.Repository.Verify(ctx, r.Backup.ID, r.Keys)
	if err != nil || errors.Is(result[0].Problem, repo.ErrOmitted) {
		return err
	}
	return result[0].Problem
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
