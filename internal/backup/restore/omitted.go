package restore

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
)

// reportOmitted names the requested files that the backup lacks, and is an error if there are any, or might be.
func (r *restorer) reportOmitted(ctx context.Context) (lacking error) {
	if r.gotFile {
		return nil
	}
	wanted, err := filepath.Abs(cmp.Or(r.Path, r.Backup.Mount))
	if err != nil {
		return err
	}
	if names := lostAt(r.Backup, wanted); r.Volume == "" && len(names) > 0 {
		lost := volumeio.Quote(strings.Join(names, ", "))
		r.Progress.Notef("not in the backup: the files of the lost volumes %s", lost)
		lacking = errs.E(errs.Corrupt, "", "", "backup %s lacks volumes that were lost then: %s", r.Backup.ID, lost).
			WithRemedy("restore each from an earlier backup with --backup ID --volume NAME")
	}
	for _, v := range r.requestedVolumes(wanted) {
		paths, err := r.Backup.Omitted(ctx, v)
		if errs.Has(err, errs.Corrupt) {
			r.Progress.Notef("files of volume %s may be missing: %s", v.Name, errs.Line(err))
			lacking = withRemedy(err, "compare the restored files with another backup: unum backup ls DEST PATH --backup ID")
		} else if err != nil {
			return err
		}
		for _, p := range paths {
			path := filepath.Join(r.Backup.Mount, string(v.Path), p)
			_, inside := volumeio.Below(wanted, path)
			if _, above := volumeio.Below(path, wanted); !inside && !above && r.Backup.Unplaced == nil {
				continue
			}
			if p == "" {
				path = "more files of volume " + v.Name + " than it can list"
			}
			r.Progress.Notef("not in the backup: %s", repo.Abbreviate(path))
			lacking = errs.E(errs.Corrupt, "", "", "backup %s is %w", r.Backup.ID, repo.ErrOmitted).WithRemedy("restore those files from an earlier backup with --backup ID --path PATH")
		}
	}
	return lacking
}

// requestedVolumes returns the volumes that have the requested files.
func (r *restorer) requestedVolumes(wanted string) (volumes []repo.Volume) {
	if r.Path == "" {
		return slices.DeleteFunc(slices.Clone(r.Backup.Volumes), func(v repo.Volume) bool { return r.Volume != "" && r.Volume != v.Name })
	}
	places, _ := r.places(wanted) // restorePath has reported the error
	for _, p := range places {
		volumes = append(volumes, p.volume)
	}
	return volumes
}

// lostAt names the lost volumes that were mounted at, above or below a path.
func lostAt(b *repo.Backup, wanted string) (names []string) {
	for _, v := range b.LostVolumes {
		path := filepath.Join(b.Mount, string(v.Path))
		_, inside := volumeio.Below(wanted, path)
		if _, above := volumeio.Below(path, wanted); inside || above && len(v.Path) > 0 {
			names = append(names, v.Name)
		}
	}
	return names
}
