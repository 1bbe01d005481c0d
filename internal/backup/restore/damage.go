package restore

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

// damageReport collects what damage to the backup has cost a restore.
type damageReport struct {
	losses int
	first  error // the cause of the first loss, or a doubt about what was restored
}

// reportLosses names what is lost below a path of the backup.
func (r *restorer) reportLosses(top string, lost []archive.Loss) {
	for _, l := range lost {
		path := repo.Abbreviate(filepath.Join(top, l.Path))
		if l.What == "" {
			r.Progress.Notef("damaged in the backup: %s", path)
		} else {
			r.Progress.Notef("damaged in the backup: %s lacks %s", path, l.What)
		}
		if r.damage.losses++; r.damage.losses == 1 {
			r.damage.first = l.Cause
		}
	}
}

// reportVolume is reportLosses for a volume's whole chain.
func (r *restorer) reportVolume(v repo.Volume, chain []*archive.Stored, lost []archive.Loss) {
	top := filepath.Join(r.Backup.Mount, string(v.Path))
	if r.Backup.Unplaced != nil {
		top = v.Name
	}
	r.reportLosses(top, lost)
	r.checkAuthentic(v, chain)
}

func (r *restorer) checkAuthentic(v repo.Volume, chain []*archive.Stored) {
	if r.damage.first == nil {
		r.damage.first = r.Backup.CheckAuthentic(v, chain)
	}
}

// err is nil if the damage has cost nothing.
func (d damageReport) err() error {
	if d.first == nil {
		return nil
	}
	why := errs.Line(d.first)
	if d.losses > 0 {
		why = fmt.Sprintf("%s; paths that are lost or incomplete: %d", why, d.losses)
	}
	return errs.E(errs.Corrupt, "", "", "%s", why).WithRemedy("unum backup verify, then take those files from an intact backup with --backup ID --path PATH")
}

// salvageSuffix ends the name of the snapshot that records a salvaged volume, like those that record received archives.
const salvageSuffix = "-salvaged"

// salvageSnapshot returns that snapshot for a volume that the backup has.
func (r *restorer) salvageSnapshot(v repo.Volume) repo.Archive {
	archives := r.Backup.Archives(v)
	return repo.Archive{Snapshot: archives[len(archives)-1].Snapshot + salvageSuffix, Taken: archives[0].Taken}
}

// salvage restores what is intact of a volume whose chain is damaged.
func (r *restorer) salvage(ctx context.Context, v repo.Volume, to *volumeio.Receiver, damage error) error {
	r.Progress.Notef("volume %s: %s; restoring the files that are intact", v.Name, errs.Line(damage))
	chain, err := r.Backup.OpenChain(ctx, v)
	if err != nil {
		return err
	}
	archives := r.Backup.Archives(v)
	s := volumeio.Salvage{Chain: chain, First: archives[0].SnapshotID(), Snapshot: r.salvageSnapshot(v).Snapshot}
	done, err := r.received(ctx, archives, to.Volume)
	if err != nil {
		return err
	} else if len(done) > 0 {
		s.Received = new(archives[done[len(done)-1]].SnapshotID())
	}
	r.Progress.Begin("volume "+v.Name+", intact files", 0)
	lost, err := to.Salvage(ctx, s)
	if err == nil {
		r.reportVolume(v, chain, lost)
	}
	return err
}

// findLosses names the files of a volume that a salvage would lose.
func (r *restorer) findLosses(ctx context.Context, v repo.Volume) error {
	chain, err := r.Backup.OpenChain(ctx, v)
	if err != nil {
		return err
	}
	r.Progress.Begin("volume "+v.Name+", looking for damaged files", 0)
	lost, err := archive.FindLosses(ctx, archive.Selection{Chain: chain})
	r.reportVolume(v, chain, lost)
	return errs.Wrap(err, "volume", v.Name)
}
