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
	"github.com/unum-os/unum/internal/fs/archive"
)

// Entry is a file in a backup. Its Path is absolute.
type Entry struct {
	archive.File
	First, Last string // the IDs of the first and the last backup in a row that have this version

	described bool // First has stored the file or changes to it, in an increment
}

// Lister is unum backup ls. It reads names and attributes, and no content unless an archive lacks its file index.
type Lister struct {
	Repository *repo.Repository
	Keys       repo.Identities
	Progress   repo.Progress

	damage damageReport
}

// List returns the files in a directory of a backup, or the one file at the path. Without an ID, it returns those in
// the directory of the latest backup, or else all versions of the path, the oldest first. An empty path is the whole
// file system's. Entries can come with an error, if some backups or files could not be read.
func (l *Lister) List(ctx context.Context, id, path string) ([]Entry, error) {
	entries, err := l.listIn(ctx, id, path, true)
	isDir := len(entries) > 0 && entries[0].IsDir()
	if isDir {
		entries = entries[1:]
	} else if id == "" && path != "" && (err == nil || errs.Has(err, errs.NotFound) || errs.Has(err, errs.Corrupt)) {
		entries, err = l.versions(ctx, path)
	}
	return entries, cmp.Or(l.damage.err(), err)
}

// versions returns the versions of a path in all backups that the keys open.
func (l *Lister) versions(ctx context.Context, path string) (all []Entry, _ error) {
	ids, err := l.Repository.IDs(ctx)
	if err != nil {
		return nil, err
	}
	var unread error
	previous := ""
	for _, id := range ids {
		found, err := l.listIn(ctx, id, path, false)
		switch n := len(all) - 1; {
		case errs.Has(err, errs.Corrupt) || errs.Has(err, errs.Unauthorized):
			l.Progress.Notef("backup %s: %s", id, errs.Line(err))
			unread = errs.E(errs.ClassOf(err), "", "", "not all backups could be read, so there may be other versions")
		case err != nil && !errs.Has(err, errs.NotFound):
			return all, err
		case len(found) == 0:
		case n >= 0 && all[n].Last == previous && all[n].SameVersion(&found[0].File) && (!found[0].described || found[0].IsDir()):
			all[n].Last = id
		default:
			all = append(all, found[0])
		}
		previous = id
	}
	if len(all) == 0 && unread == nil {
		return nil, errs.E(errs.NotFound, "", "", "no backup has %q", path)
	}
	return all, unread
}

// listIn returns the file at a path of a backup and, with children, those in it.
func (l *Lister) listIn(ctx context.Context, id, path string, children bool) (entries []Entry, _ error) {
	b, err := l.Repository.Open(ctx, id, l.Keys)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	r := &restorer{Options: Options{Backup: b, Progress: l.Progress}, damage: l.damage}
	defer func() { l.damage = r.damage }()
	if path, err = filepath.Abs(cmp.Or(path, b.Mount)); err != nil {
		return nil, err
	}
	places, err := r.places(path)
	if err != nil {
		return nil, err
	}
	for i, p := range places {
		if i > 0 && (!children || strings.Contains(p.At, "/")) {
			continue
		}
		if p.Chain, err = b.OpenChain(ctx, p.volume); err != nil {
			return nil, err
		}
		top := filepath.Join(path, p.At)
		files, lost, err := archive.List(ctx, p.Selection, children && i == 0)
		if err != nil {
			return nil, errs.Wrap(err, "", volumeio.Quote(top))
		}
		r.reportLosses(top, lost)
		for _, f := range files {
			f.Path = filepath.Join(top, f.Path)
			entries = append(entries, Entry{f.File, b.ID, b.ID, f.Archive > 0 && f.Archive == len(p.Chain)-1})
		}
	}
	slices.SortFunc(entries, func(a, b Entry) int { return strings.Compare(a.Path, b.Path) })
	return entries, nil
}
