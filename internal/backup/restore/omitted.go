package restore

import (
	"cmp"
	"context"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
)

// reportOmitted names the requested files that the backup lacks, and is an error if there are any.
func (r *restorer) reportOmitted(ctx context.Context) (lacking error) {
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
	for _, v := range r.Backup.Volumes {
		if r.Volume != "" && r.Volume != v.Name {
			continue
		}
		paths, err := r.Backup.Omitted(ctx, v)
		if err != nil {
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
