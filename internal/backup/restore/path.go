package restore

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/archive"
)

// restorePath restores a file or a directory, and returns where it is.
func (r *restorer) restorePath(ctx context.Context) (string, error) {
	from, err := filepath.Abs(r.Path)
	if err != nil {
		return "", err
	}
	places, err := r.places(from)
	if err != nil {
		return "", err
	}
	to := from
	if r.To != "" {
		if st, err := os.Stat(r.To); err == nil && st.IsDir() || strings.HasSuffix(r.To, "/") {
			r.To = filepath.Join(r.To, filepath.Base(from))
		}
		if to, err = resolveExisting(r.To); err != nil {
			return "", err
		}
	}
	if err := r.checkLabels(ctx, from, to); err != nil {
		return "", err
	}
	owners, err := r.owners(ctx)
	if err != nil {
		return "", err
	}
	var selections []archive.Selection
	for _, p := range places {
		if p.Chain, err = r.Backup.OpenChain(ctx, p.volume); err != nil {
			return "", err
		}
		selections = append(selections, p.Selection)
	}
	created, err := r.createParents(ctx, from, to, owners)
	var lost []archive.Loss
	if err == nil {
		r.Progress.Begin("restoring "+from, 0)
		lost, err = archive.Extract(ctx, to, owners, selections...)
	}
	r.reportLosses(from, lost)
	for i, p := range places {
		r.checkAuthentic(p.volume, selections[i].Chain)
	}
	if st, absent := os.Lstat(to); absent == nil {
		r.gotFile = err == nil && !st.IsDir()
	} else {
		for _, dir := range slices.Backward(created) {
			_ = os.Remove(dir) // fails if somebody has used it meanwhile
		}
		err = cmp.Or(err, r.damage.err())
	}
	switch errs.ClassOf(err) {
	case errs.Exists, errs.Loop, errs.NotSupported:
		err = withRemedy(err, "choose another place with --to PATH")
	case errs.NotFound:
		err = withRemedy(err, "find a backup that has it with unum backup ls DEST PATH, and add --backup ID")
	}
	return volumeio.Quote(to), errs.Wrap(err, "", volumeio.Quote(from))
}

// resolveParent makes a path absolute, and follows the symbolic links before its last name.
func resolveParent(path string) (string, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	dir, err := filepath.EvalSymlinks(filepath.Dir(path))
	return filepath.Join(dir, filepath.Base(path)), err
}

// resolveExisting is resolveParent for a path whose last directories may be missing.
func resolveExisting(path string) (string, error) {
	resolved, err := resolveParent(path)
	if abs, _ := filepath.Abs(path); errors.Is(err, fs.ErrNotExist) && abs != "" {
		dir, err := resolveExisting(filepath.Dir(abs))
		return filepath.Join(dir, filepath.Base(abs)), err
	}
	return resolved, err
}

// createParents creates the missing directories above to, and returns them. At the original place they get the owner
// and mode that the backup has, because those decide who can reach the restored files.
func (r *restorer) createParents(ctx context.Context, from, to string, owners idmap.Way) (created []string, _ error) {
	var missing []string
	for dir := filepath.Dir(to); ; dir = filepath.Dir(dir) {
		if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		missing = append(missing, dir)
	}
	for _, dir := range slices.Backward(missing) {
		var like *archive.File
		if from == to {
			var err error
			if like, err = r.directory(ctx, dir); err != nil {
				return created, err
			}
		}
		if err := archive.MakeDirectory(dir, owners, like); err != nil {
			return created, err
		}
		created = append(created, dir)
	}
	return created, nil
}

// directory returns the attributes of a directory in the backup, or nil if damage has cost them.
func (r *restorer) directory(ctx context.Context, path string) (*archive.File, error) {
	places, err := r.places(path)
	if err != nil {
		return nil, err
	}
	p := places[0]
	if p.Chain, err = r.Backup.OpenChain(ctx, p.volume); err != nil {
		return nil, err
	}
	files, _, err := archive.List(ctx, p.Selection, false)
	if err != nil || len(files) == 0 || !files[0].IsDir() {
		return nil, err
	}
	return &files[0].File, nil
}

// place is a selection in a volume, without its chain.
type place struct {
	archive.Selection
	volume repo.Volume
}

// places returns a path in its volume, followed by the volumes that were mounted below it.
func (r *restorer) places(path string) (all []place, _ error) {
	if damage := r.Backup.Unplaced; damage != nil {
		return nil, errs.E(errs.Corrupt, "", "", "%s, so the mount points of the volumes are unknown; they can still be restored with --volume", errs.Line(damage))
	}
	for _, v := range r.Backup.Volumes {
		mount := filepath.Join(r.Backup.Mount, string(v.Path))
		if rest, ok := volumeio.Below(mount, path); ok {
			all = []place{{archive.Selection{Path: rest}, v}}
		} else if at, ok := volumeio.Below(path, mount); ok && all != nil {
			all = append(all, place{archive.Selection{At: at}, v})
		}
	}
	if all == nil {
		return nil, errs.E(errs.Invalid, "", "", "%q is not below %s", path, volumeio.Quote(r.Backup.Mount))
	}
	return all, nil
}

// owners returns this machine's UID map. Without a daemon there is none.
func (r *restorer) owners(ctx context.Context) (way idmap.Way, err error) {
	ctx, cancel := context.WithTimeout(ctx, volumeio.QueryLimit)
	defer cancel()
	err = r.Connect(ctx, func(c *api.Client) error {
		people, err := c.Users.People(ctx, &api.PeopleRequest{})
		way = idmap.Way{people.GetLocalUids(), people.GetLocalGids()}
		return err
	})
	if err != nil && r.To == "" { // the original place would be an empty mount point
		return way, withRemedy(err, "add --to PATH to restore without a cluster")
	} else if err != nil {
		r.Progress.Notef("no cluster answers here, so the files' owners are cluster UIDs")
	}
	return way, nil
}
