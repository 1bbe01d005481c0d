package create

import (
	"context"
	"errors"
	"syscall"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// reportLimit bounds the report of a result. It outlasts an election.
const reportLimit = 20 * time.Second

// Progress shows the steps of a backup to the user.
type Progress interface {
	repo.Progress
	// End removes the display until the next step.
	End()
}

// Options describes one backup.
type Options struct {
	Destination string                           // the address, as the cluster records it
	Open        func() (*repo.Repository, error) // opens the destination, once for each attempt
	Backup      repo.CreateOptions               // Run sets OmitUnreachable
	Keep        repo.Retention                   // zero: do not prune
	Pin         bool                             // exempt the backup from all pruning

	Connect  api.Connector
	Patience time.Duration // how long an outage may prevent all progress
	Progress Progress
	// Stored is called when the backup exists, before the pruning. If it fails, nothing is pruned.
	Stored func(*repo.Manifest) error
}

// Run takes a backup, prunes the destination, and records the result in the cluster. A backup that lacks unreadable
// files or a lost volume is stored, and is an error of class Corrupt.
func Run(ctx context.Context, o Options) error {
	retry := &retrier{connect: o.Connect, notef: o.Progress.Notef, patience: o.Patience, furthest: map[[2]string]int64{}}
	result := &api.BackupResult{Destination: o.Destination, Started: timestamppb.Now()}
	err := retry.do(ctx, func(client *api.Client, last bool) error {
		o.Backup.OmitUnreachable = last
		return o.attempt(ctx, client, retry, result)
	})
	report := func(client *api.Client) error { return markOutage(reportResult(ctx, client, result, err)) }
	if err != nil {
		_ = o.Connect(context.WithoutCancel(ctx), report) // the backup's own error matters more
	} else if unrecorded := retry.do(ctx, func(client *api.Client, _ bool) error { return report(client) }); unrecorded != nil {
		o.Progress.Notef("the cluster has not recorded this backup: %s", errs.Line(unrecorded))
	}
	return err
}

// attempt makes or resumes the backup over one connection, fills in result, and prunes.
func (o *Options) attempt(ctx context.Context, client *api.Client, retry *retrier, result *api.BackupResult) error {
	r, err := o.Open()
	if err != nil {
		return err
	}
	cluster, err := volumeio.NewCluster(ctx, client)
	if err == nil {
		err = volumeio.CheckDestination(ctx, client, "", o.Destination, r.Endpoint())
	}
	if err != nil {
		return markOutage(err)
	}
	o.Progress.Begin("locking the destination", 0)
	m, err := r.Create(ctx, watched{&source{cluster, o.Progress}, retry}, o.Backup)
	if o.Progress.End(); errs.Has(err, errs.NoSpace) || errors.Is(err, syscall.EDQUOT) {
		return errs.E(errs.ClassOf(err), "", "", "%s", errs.Line(err)).
			WithRemedy("raise the quota or free space, for example with unum backup prune, and repeat this command to resume")
	} else if m == nil {
		return err
	}
	partial := errIncomplete(m, err) // pruning continues, or one lost file would fill the destination
	result.Id = m.ID
	_, _, result.Bytes = m.Totals()
	if o.Pin {
		if err := r.Pin(ctx, m.ID); err != nil {
			return errors.Join(partial, errs.Wrap(err, "backup "+m.ID+" is stored, but pinning failed", ""))
		}
	}
	if err := o.Stored(m); err != nil || o.Keep == (repo.Retention{}) {
		return errors.Join(partial, err)
	}
	o.Progress.Begin("pruning", 0)
	removed, err := r.Prune(ctx, repo.PruneOptions{Keep: o.Keep, MinAge: repo.DefaultMinAge})
	for _, id := range removed {
		o.Progress.Notef("removed backup %s", id)
	}
	return errors.Join(partial, errs.Wrap(err, "the backup is stored, but pruning failed", ""))
}

// errIncomplete returns an error if a stored backup lacks a lost volume, or the files of which omitted tells.
func errIncomplete(m *repo.Manifest, omitted error) error {
	const forFiles = "start any stopped nodes, or replace or remove those files, and repeat this command; unum fsck lists lost files"
	const forVolumes = "restore each lost volume from an earlier backup with unum backup restore DEST --backup ID --volume NAME --as OTHER, and only then run unum volume delete --force NAME"
	switch {
	case omitted != nil && m.Lost > 0: // one error, because the cluster records only the line before the first remedy
		return errs.E(errs.Corrupt, "", "", "backup %s is stored without lost volumes (%d), and is %w", m.ID, m.Lost, omitted).WithRemedy(forVolumes + "; " + forFiles)
	case omitted != nil:
		return errs.E(errs.Corrupt, "", "", "backup %s is %w", m.ID, omitted).WithRemedy(forFiles)
	case m.Lost > 0:
		return errs.E(errs.Corrupt, "", "", "backup %s is stored without lost volumes (%d)", m.ID, m.Lost).WithRemedy(forVolumes)
	}
	return nil
}

// reportResult records the result of a backup in the cluster, even if ctx has ended.
func reportResult(ctx context.Context, c *api.Client, r *api.BackupResult, failure error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportLimit)
	defer cancel()
	if r.Destination = api.Text(r.Destination); failure != nil {
		r.Error = api.Text(errs.Line(failure))
	}
	_, err := c.Backups.Report(ctx, r)
	return err
}
