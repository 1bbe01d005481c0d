package restore

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/auth/idmap"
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
	selections, err := r.selections(ctx, from)
	if err != nil {
		return "", err
	}
	to := from
	if r.To != "" {
		if st, err := os.Stat(r.To); err == nil && st.IsDir() || strings.HasSuffix(r.To, "/") {
			r.To = filepath.Join(r.To, filepath.Base(from))
		}
		if to, err = resolveParent(r.To); err != nil {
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
	if _, err := os.Stat(filepath.Dir(to)); err != nil {
		return "", withRemedy(err, "restore or create that directory, or choose another place with --to PATH")
	}
	switch err = archive.Extract(ctx, to, owners, selections...); errs.ClassOf(err) {
	case errs.Exists, errs.Loop, errs.NotSupported:
		err = withRemedy(err, "choose another place with --to PATH")
	case errs.NotFound:
		err = withRemedy(err, "check the path, or choose another backup with --backup ID")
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

// selections returns a path in its volume, followed by the volumes that were mounted below it.
func (r *restorer) selections(ctx context.Context, path string) (all []archive.Selection, err error) {
	err = errs.E(errs.Invalid, "", "", "%q is not below %s", path, volumeio.Quote(r.Backup.Mount))
	for _, v := range r.Backup.Volumes {
		s := archive.Selection{Archives: len(r.Backup.Archives(v)), Open: func(i int) (io.ReadCloser, error) { return r.Backup.Read(ctx, v, i) }}
		mount := filepath.Join(r.Backup.Mount, string(v.Path))
		if rest, ok := volumeio.Below(mount, path); ok {
			s.Path = rest
			all, err = []archive.Selection{s}, r.Backup.Has(v)
		} else if s.At, ok = volumeio.Below(path, mount); ok && err == nil {
			all, err = append(all, s), r.Backup.Has(v)
		}
	}
	return all, err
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
