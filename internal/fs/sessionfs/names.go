package sessionfs

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Lookup resolves a name to the view that the caller would open.
func (t *Tree) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	if isView(parent) { // a file handle has outlived its view
		return vfs.Entry{}, errs.NotFound.Err()
	}
	invalidations := t.invalidations.Load()
	e, err := t.Tree.Lookup(ctx, req, parent, name)
	ino := e.Attr.Ino
	if err != nil || !regular(&e.Attr) || name == "." || req.InProcess || !t.session(ino) && !t.tracks(ino) {
		return e, err
	}
	f := t.pin(ino)
	defer t.unpin(f)
	if err := t.chooseView(ctx, req, f, &e, invalidations); err != nil {
		t.Tree.Forget(ino, 1)
		return vfs.Entry{}, err
	}
	if e.Alias == 0 || t.invalidations.Load() != invalidations { // a recall may have missed this inode of the kernel
		e.Until = 0
	}
	return e, nil
}

// chooseView points e, which was read after so many invalidations, at a view. It leaves e alone if the volume
// has left session semantics and no draft applies.
func (t *Tree) chooseView(ctx context.Context, req vfs.Request, f *file, e *vfs.Entry, invalidations uint64) error {
	if t.followRedirect(req, f, e) {
		return nil
	}
	if err := t.awaitEnding(ctx, f); err != nil {
		return err
	}
	if t.invalidations.Load() != invalidations { // perhaps by a draft that has just ended
		a, err := t.stat(ctx, f.ino)
		if err != nil {
			return err
		}
		a.Version = e.Attr.Version // at which the name was valid
		e.Attr = a
	}
	d := t.draftFor(req, f, syscall.O_RDONLY)
	if d != nil && !t.upToDate(ctx, d.view, &e.Attr) {
		d = nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if d != nil && d.view.draft == d {
		d.view.count(e)
		return nil
	}
	if !t.session(f.ino) {
		return nil
	}
	if v := f.current; v != nil && v.copy != nil {
		t.mu.Unlock()
		ok := t.upToDate(ctx, v, &e.Attr)
		t.mu.Lock()
		if !ok && f.current == v {
			f.current = nil
		}
	}
	if f.current == nil {
		f.current = t.newView(f)
	}
	f.current.count(e)
	return nil
}

// Forget counts the kernel's lookups down.
func (t *Tree) Forget(id ids.Inode, n uint64) {
	ino, v := t.resolve(id)
	if v != nil {
		t.mu.Lock()
		v.slot[viewLookups].Store(v.lookups() - min(n, v.lookups()))
		t.prune(v.file)
		t.mu.Unlock()
	}
	t.Tree.Forget(ino, n)
}

// ReadDir emits regular files without attributes, because their view depends on who looks them up.
func (t *Tree) ReadDir(ctx context.Context, req vfs.Request, dir ids.Inode, fh, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	if !plus || !t.session(dir) && !t.hasDrafts(dir.Volume()) {
		return t.Tree.ReadDir(ctx, req, dir, fh, cookie, plus, emit)
	}
	return t.Tree.ReadDir(ctx, req, dir, fh, cookie, plus, func(d meta.Dirent, next uint64, e *vfs.Entry) bool {
		if e == nil || !regular(&e.Attr) {
			return emit(d, next, e)
		}
		taken := emit(d, next, nil)
		if taken {
			t.Tree.Forget(d.Ino, 1)
			t.Tree.Replied(vfs.OpOther, d.Ino)
		}
		return taken
	})
}

// Link publishes the caller's changes first, so that the new name never shows an incomplete file.
func (t *Tree) Link(ctx context.Context, req vfs.Request, id, parent ids.Inode, name string) (vfs.Entry, error) {
	ino, v := t.resolve(id)
	if _, d := t.binding(v); d != nil {
		if err := t.publishAll(req, d, 0); err != nil {
			return vfs.Entry{}, err
		}
	}
	if v != nil {
		if err := t.takeFailure(v.file); err != nil {
			return vfs.Entry{}, err
		}
	}
	e, err := t.Tree.Link(ctx, req, ino, parent, name)
	t.changed(ino, id)
	if err == nil && v != nil {
		t.upToDate(ctx, v, &e.Attr)
		t.mu.Lock()
		defer t.mu.Unlock()
		v.count(&e)
	}
	return e, err
}

// Rename publishes the caller's changes first, so that an incomplete file never replaces a good one.
func (t *Tree) Rename(ctx context.Context, req vfs.Request, parent ids.Inode, name string, newParent ids.Inode, newName string, flags uint32) error {
	for i, b := range [...]vfs.Binding{{Dir: parent, Name: name}, {Dir: newParent, Name: newName}} {
		f, err := t.pinName(ctx, b.Dir, b.Name)
		if err != nil {
			return err
		}
		if f == nil {
			continue
		}
		defer t.unpin(f)
		defer t.changed(f.ino, 0)
		if i == 0 || flags&meta.RenameExchange != 0 {
			if err := t.beforeRename(ctx, req, f); err != nil {
				return err
			}
		}
	}
	return t.Tree.Rename(ctx, req, parent, name, newParent, newName, flags)
}

func (t *Tree) beforeRename(ctx context.Context, req vfs.Request, f *file) error {
	if d := t.draftFor(req, f, syscall.O_RDONLY); d != nil {
		if err := t.publishAll(req, d, 0); err != nil {
			return err
		}
	}
	if err := t.awaitEnding(ctx, f); err != nil { // released since the lookup
		return err
	}
	return t.takeFailure(f)
}

// Unlink removes a name.
func (t *Tree) Unlink(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	f, err := t.pinName(ctx, parent, name)
	if err != nil {
		return err
	}
	if f != nil {
		f.unlinked.Store(true)
		defer t.unpin(f)
		defer t.changed(f.ino, 0)
	}
	return t.Tree.Unlink(ctx, req, parent, name)
}

// pinName pins the file that a name leads to, or returns nil if this layer has no part in it.
func (t *Tree) pinName(ctx context.Context, dir ids.Inode, name string) (*file, error) {
	if !t.active.Load() || !t.session(dir) && !t.hasDrafts(dir.Volume()) {
		return nil, nil
	}
	e, err := t.cfg.Client.Lookup(ctx, inProcess, dir, name)
	if errs.Has(err, errs.NotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if t.cfg.Client.Forget(e.Attr.Ino, 1); !regular(&e.Attr) {
		return nil, nil
	}
	return t.pin(e.Attr.Ino), nil
}

// Replied passes on all but the reads and writes of views, which the tree below has not seen.
func (t *Tree) Replied(op vfs.Op, id ids.Inode) {
	if op == vfs.OpOther || !isView(id) {
		t.Tree.Replied(op, t.inode(id))
	}
}
