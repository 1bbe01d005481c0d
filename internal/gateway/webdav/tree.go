package webdav

import (
	"context"
	"net/http"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// maxDepth bounds the levels of a tree that one request copies or deletes.
	maxDepth = 256
	// pageSize is how many entries of a directory a request keeps in memory at each level.
	pageSize = 1024
)

// each calls visit for the entries of the directory e, which lies depth levels into a tree.
func (q *request) each(e entry, depth int, visit func(entry) error) error {
	if depth >= maxDepth {
		return refuse(http.StatusForbidden, "the tree is more than %d levels deep", maxDepth)
	}
	for after := ""; ; {
		var page []entry
		if err := q.view.Names(q.ctx, e.file.ID, after, true, func(name string, f sharefs.File) bool {
			page = append(page, entry{path: e.path.child(name), dir: *e.file, name: name, file: &f})
			return len(page) < pageSize
		}); err != nil {
			return err
		}
		for _, child := range page {
			if err := q.ctx.Err(); err != nil {
				return errs.E(errs.Interrupted, "", "", "%w", err)
			}
			if err := visit(child); err != nil {
				return err
			}
			after = child.name
		}
		if len(page) < pageSize {
			return nil
		}
	}
}

// removable finds the usual reasons why removeTree would stop halfway: an entry that the caller may not remove,
// a file that a program has locked, and another volume. It also refuses a directory that only looks empty.
func (q *request) removable(e entry, locks lockTable, depth int) error {
	err := q.view.MayDelete(q.ctx, e.dir, *e.file)
	if err == nil && depth > 0 { // a single file is guarded when it is removed
		var guards guards
		err = guards.add(q, e.path, *e.file, locks)
		guards.release()
	}
	switch {
	case err != nil:
		return errs.Wrap(err, "delete", q.urlPath(e.path))
	case !e.file.IsDir():
		return nil
	case e.file.ID.Inode.Volume() != e.dir.ID.Inode.Volume():
		return refuse(http.StatusForbidden, "%s is a volume", q.urlPath(e.path))
	}
	var listed, unlisted bool
	err = q.each(e, depth, func(child entry) error {
		listed, unlisted = listed || child.file.Transferable(), unlisted || !child.file.Transferable()
		return q.removable(child, locks, depth+1)
	})
	if err == nil && depth == 0 && unlisted && !listed { // WebDAV has no rmdir: a client deletes a directory that it sees empty
		return refuse(http.StatusForbidden, "%s is not empty: it holds symbolic links or special files; remove them in /unum", q.urlPath(e.path))
	}
	return err
}

// removeTree removes e with all that is below it. The caller syncs e's directory.
func (q *request) removeTree(e entry, locks lockTable, depth int) error {
	var guards guards
	defer guards.release()
	err := guards.add(q, e.path, *e.file, locks)
	if err == nil && e.file.IsDir() {
		err = q.each(e, depth, func(child entry) error {
			if err := q.removeTree(child, locks, depth+1); !errs.Has(err, errs.NotFound) {
				return err
			}
			return nil
		})
	}
	if err != nil {
		return err
	}
	return q.view.Remove(q.ctx, e.dir.ID, e.name)
}

// copyTree durably copies f to the free name to. It copies a symbolic link below f as a link.
func (q *request) copyTree(f sharefs.File, to entry, deep bool, depth int) (*sharefs.File, error) {
	var copied sharefs.File
	var err error
	switch {
	case f.IsRegular():
		copied, err = q.copyFile(f, to)
		return &copied, err
	case f.IsSymlink():
		var target string
		if target, err = q.view.Readlink(q.ctx, f.ID); err == nil {
			copied, err = q.view.Symlink(q.ctx, to.dir.ID, to.name, target)
		}
		return &copied, err
	case !f.IsDir():
		return nil, refuse(http.StatusForbidden, "cannot copy the special file %q", to.name)
	}
	if copied, err = q.view.Mkdir(q.ctx, to.dir.ID, to.name, sharefs.DirMode&^f.Withheld()); err != nil {
		return nil, err
	}
	err = q.copyProperties(f.ID, func(ctx context.Context, name string, value []byte) error {
		return q.view.SetXattr(ctx, copied.ID, name, value)
	})
	if err == nil && deep {
		err = q.each(entry{file: &f}, depth, func(child entry) error {
			_, err := q.copyTree(*child.file, entry{dir: copied, name: child.name}, true, depth+1)
			return err
		})
	}
	if err != nil {
		return nil, err
	}
	return &copied, q.view.Sync(q.ctx, copied.ID)
}

func (q *request) copyFile(f sharefs.File, to entry) (copied sharefs.File, err error) {
	open, err := q.view.Open(q.ctx, f.ID, true, false)
	if err != nil {
		return copied, err
	}
	defer open.Close()
	if f, err = open.Stat(q.ctx); err != nil {
		return copied, err
	}
	up, err := q.view.NewUpload(q.ctx, to.dir.ID, (sharefs.FileMode|f.Mode&0o111)&^f.Withheld())
	if err != nil {
		return copied, err
	}
	defer up.Abort()
	if _, err := httpfs.Copy(q.ctx, up, httpfs.NewReader(q.ctx, open, int64(f.Size))); err != nil {
		return copied, err
	}
	if err := q.copyProperties(f.ID, up.SetXattr); err != nil {
		return copied, err
	}
	return up.Commit(q.ctx, to.name, nil)
}
