package restore

import (
	"cmp"
	"context"
	"io"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// Options says what to restore, and from where. Without Volume and Path, that is the whole cluster.
type Options struct {
	Destination string // the repository's address, for messages
	Repository  *repo.Repository
	Keys        repo.Identities
	Backup      *repo.Backup // the caller opens and closes it

	Volume   string // restore only this volume
	As       string // with Volume: the name of the new volume; "": the same
	Force    bool   // with Volume: continue an interrupted restore, and discard the changes made since
	Path     string // restore only this file or directory
	To       string // with Volume or Path: where it goes; "": where it was
	NoVerify bool   // change a new cluster without reading the whole backup first

	Connect  api.Connector
	Progress repo.Progress
	Notices  io.Writer // for the messages of volumeio.Receiver
}

// Result describes a finished restore.
type Result struct {
	What    string // for people: "the cluster", "volume NAME" or a path
	Lacking error  // set if the backup lacks, or damage has cost, some of the requested files, or if that could not be checked
}

// restorer is one call of Run.
type restorer struct {
	Options
	cluster *volumeio.Cluster // nil when a path is restored
	damage  damageReport
	gotFile bool // the requested path is no directory and has been restored, so nothing of it was omitted
}

// Run restores the whole cluster, a volume or a path. Class Corrupt: the backup is so damaged that it has restored nothing,
// or not all volumes.
func Run(ctx context.Context, o Options) (result Result, err error) {
	r := &restorer{Options: o}
	switch {
	case r.Path != "":
		result.What, err = r.restorePath(ctx)
	case r.Volume != "":
		result.What, err = "volume "+cmp.Or(r.As, r.Volume), r.withCluster(ctx, r.restoreVolume)
	default:
		result.What, err = "the cluster", r.withCluster(ctx, r.restoreCluster)
	}
	if err == nil || r.Path != "" && errs.Has(err, errs.NotFound) { // an omission may be why the path was not found
		result.Lacking = cmp.Or(r.damage.err(), r.reportOmitted(ctx))
	}
	return result, err
}

// withCluster calls f while r.cluster is connected.
func (r *restorer) withCluster(ctx context.Context, f func(context.Context) error) error {
	return r.Connect(ctx, func(client *api.Client) (err error) {
		if r.cluster, err = volumeio.NewCluster(ctx, client); err != nil {
			return err
		}
		return f(ctx)
	})
}

// withRemedy replaces the remedy of an error.
func withRemedy(err error, remedy string) error {
	return errs.E(errs.ClassOf(err), "", "", "%s", errs.Line(err)).WithRemedy("%s", remedy)
}
