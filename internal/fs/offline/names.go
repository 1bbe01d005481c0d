package offline

import (
	"cmp"
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// result is what a change returns. A creation or a link counts as a lookup of its Entry.
type result struct {
	vfs.Entry
	vfs.Opened
}

// A forward makes a change in the client. Its op has the volume's inode numbers.
type forward func(ctx context.Context, req vfs.Request, op meta.Op) (result, error)

// change makes a change of names or attributes. If open is not nil, the new file is opened with those flags.
func (t *Tree) change(ctx context.Context, req vfs.Request, op meta.Op, open *uint32, below forward) (result, error) {
	subject := cmp.Or(op.Parent, op.Ino)
	v := t.of(subject)
	if other := cmp.Or(op.ToParent, op.Ino, subject); v == nil || other.Volume() != v.id { // the client refuses the latter
		return below(ctx, req, op)
	}
	if looksUp(&op) {
		if err := v.catchUp(ctx, req, localcopy.Link{Dir: op.Parent, Name: op.Name}); err != nil {
			return result{}, err
		}
	}
	if op.Parent != 0 {
		v.awaitComplete(ctx)
	}
	return serve(ctx, v, req, subject, func(ctx context.Context) (result, error) {
		return v.changeConnected(ctx, req, op, open, below)
	}, func() (result, error) {
		if op.Kind == meta.OpRmdir { // another node may have filled or emptied it
			if a, err := v.local.View.Lookup(localcopy.Link{Dir: op.Parent, Name: op.Name}); err == nil {
				if err := revalidate(ctx, v, v.local.Revalidator.Listing, a.Ino); err != nil {
					return result{}, err
				}
			}
		}
		r, err := v.changeLocal(req, op, open)
		if err == nil && open != nil {
			v.noteWriter(req, r.Attr.Ino)
		}
		return r, err
	})
}

func looksUp(op *meta.Op) bool { return op.Kind == meta.OpCreate || op.Kind == meta.OpLink }

func (v *volume) changeConnected(ctx context.Context, req vfs.Request, op meta.Op, open *uint32, below forward) (r result, err error) {
	there := op
	for _, ino := range []*ids.Inode{&there.Ino, &there.Parent, &there.ToParent} {
		if *ino == 0 {
			continue
		}
		if *ino = v.remote(ctx, req, *ino); *ino == 0 && op.Kind == meta.OpLink { // an unnamed file that was made offline
			return r, localcopy.ErrDisconnected
		} else if *ino == 0 {
			return r, errs.NotFound.Err()
		}
	}
	var checked []vfs.Binding
	for _, l := range []localcopy.Link{{Dir: op.Parent, Name: op.Name}, {Dir: op.ToParent, Name: op.ToName}} {
		if ino, known := req.Resolved(l.Dir, l.Name); known && l.Dir != 0 {
			checked = append(checked, vfs.Binding{Dir: v.local.View.RemoteOf(l.Dir), Name: l.Name, Ino: v.local.View.RemoteOf(ino)})
		}
	}
	req.Checked = checked
	done := false
	err = v.local.Follower.Follow(ctx, op, false, func() (created meta.Attr, err error) {
		r, err = below(ctx, req, there)
		if done = err == nil; op.Kind == meta.OpCreate {
			created = r.Attr
		}
		return created, err
	})
	remote := r.Attr.Ino
	if err != nil {
		if done && open != nil {
			v.t.below.Release(remote, r.Handle, 0, false)
		}
		if done && looksUp(&op) {
			v.t.below.Forget(remote, 1)
		}
		return result{}, err
	}
	if op.Kind == meta.OpCreate {
		r.Attr.Ino = v.local.Cache.Intern(r.Attr)
	} else {
		r.Attr.Ino = op.Ino
	}
	if looksUp(&op) {
		v.promise(r.Named)
		v.t.found(r.Attr.Ino, remote)
	}
	if open != nil {
		r.Handle = v.open(req, r.Attr.Ino, *open, &clientHandle{ino: remote, number: r.Handle})
	}
	return r, nil
}

func (v *volume) changeLocal(req vfs.Request, op meta.Op, open *uint32) (r result, err error) {
	a, err := v.local.Editor.Apply(op)
	if errs.Has(err, errs.Exists) && open != nil && *open&syscall.O_EXCL == 0 {
		err = errs.Stale.Err() // the kernel looks the name up again, and checks the file's permissions
	}
	if err != nil {
		return r, err
	}
	if r.Entry = v.localEntry(a); looksUp(&op) {
		v.t.found(a.Ino, 0)
	}
	if open != nil {
		r.Opened = v.openLocal(req, a.Ino, *open)
	}
	return r, nil
}

func creation(req vfs.Request, parent ids.Inode, name string, mode uint32) meta.Op {
	return meta.Op{Kind: meta.OpCreate, Parent: parent, Name: name, Mode: mode, Uid: req.Uid, Gid: req.Gid, Umask: req.Umask}
}

func entryResult(e vfs.Entry, err error) (result, error) { return result{Entry: e}, err }

func openResult(e vfs.Entry, o vfs.Opened, err error) (result, error) { return result{e, o}, err }

// Create implements vfs.Tree.
func (t *Tree) Create(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	r, err := t.change(ctx, req, creation(req, parent, name, syscall.S_IFREG|mode&0o7777), &flags, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return openResult(t.below.Create(ctx, req, op.Parent, name, mode, flags))
	})
	if err == nil {
		t.watches.note(t, req, r.Attr.Ino)
	}
	return r.Entry, r.Opened, err
}

// Tmpfile implements vfs.Tree.
func (t *Tree) Tmpfile(ctx context.Context, req vfs.Request, parent ids.Inode, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	op, open := creation(req, parent, "", syscall.S_IFREG|mode&0o7777), flags&(syscall.O_ACCMODE|syscall.O_APPEND)
	op.Flags = meta.CreateTmpfile
	r, err := t.change(ctx, req, op, &open, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return openResult(t.below.Tmpfile(ctx, req, op.Parent, mode, flags))
	})
	return r.Entry, r.Opened, err
}

// Mknod implements vfs.Tree.
func (t *Tree) Mknod(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, rdev uint32) (vfs.Entry, error) {
	r, err := t.change(ctx, req, creation(req, parent, name, mode), nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return entryResult(t.below.Mknod(ctx, req, op.Parent, name, mode, rdev))
	})
	return r.Entry, err
}

// Mkdir implements vfs.Tree.
func (t *Tree) Mkdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode uint32) (vfs.Entry, error) {
	r, err := t.change(ctx, req, creation(req, parent, name, syscall.S_IFDIR|mode&0o7777), nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return entryResult(t.below.Mkdir(ctx, req, op.Parent, name, mode))
	})
	return r.Entry, err
}

// Symlink implements vfs.Tree.
func (t *Tree) Symlink(ctx context.Context, req vfs.Request, parent ids.Inode, name, target string) (vfs.Entry, error) {
	op := creation(req, parent, name, syscall.S_IFLNK|0o777)
	op.Target = target
	r, err := t.change(ctx, req, op, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return entryResult(t.below.Symlink(ctx, req, op.Parent, name, target))
	})
	return r.Entry, err
}

// Link implements vfs.Tree.
func (t *Tree) Link(ctx context.Context, req vfs.Request, ino, parent ids.Inode, name string) (vfs.Entry, error) {
	r, err := t.change(ctx, req, meta.Op{Kind: meta.OpLink, Ino: ino, Parent: parent, Name: name}, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return entryResult(t.below.Link(ctx, req, op.Ino, op.Parent, name))
	})
	return r.Entry, err
}

// Unlink implements vfs.Tree.
func (t *Tree) Unlink(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	_, err := t.change(ctx, req, meta.Op{Kind: meta.OpUnlink, Parent: parent, Name: name}, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return result{}, t.below.Unlink(ctx, req, op.Parent, name)
	})
	return err
}

// Rmdir implements vfs.Tree.
func (t *Tree) Rmdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	_, err := t.change(ctx, req, meta.Op{Kind: meta.OpRmdir, Parent: parent, Name: name}, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return result{}, t.below.Rmdir(ctx, req, op.Parent, name)
	})
	return err
}

// Rename implements vfs.Tree.
func (t *Tree) Rename(ctx context.Context, req vfs.Request, parent ids.Inode, name string, newParent ids.Inode, newName string, flags uint32) error {
	op := meta.Op{Kind: meta.OpRename, Parent: parent, Name: name, ToParent: newParent, ToName: newName, Flags: flags}
	_, err := t.change(ctx, req, op, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return result{}, t.below.Rename(ctx, req, op.Parent, name, op.ToParent, newName, flags)
	})
	return err
}

// SetAttr implements vfs.Tree.
func (t *Tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, s vfs.SetAttr) (vfs.Entry, error) {
	op := meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: s.Mask, Mode: s.Mode, Uid: s.Uid, Gid: s.Gid, Size: s.Size, Atime: s.Atime, Mtime: s.Mtime}
	r, err := t.change(ctx, req, op, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return entryResult(t.below.SetAttr(ctx, req, op.Ino, t.numberBelow(ino, fh), s))
	})
	return r.Entry, err
}

// SetXattr implements vfs.Tree.
func (t *Tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	op := meta.Op{Kind: meta.OpSetXattr, Ino: ino, Name: name, Value: value, Flags: flags &^ vfs.XattrKillSetgid}
	if flags&vfs.XattrKillSetgid != 0 {
		op.Mask = meta.KillPriv
	}
	_, err := t.change(ctx, req, op, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return result{}, t.below.SetXattr(ctx, req, op.Ino, name, value, flags)
	})
	return err
}

// RemoveXattr implements vfs.Tree.
func (t *Tree) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) error {
	_, err := t.change(ctx, req, meta.Op{Kind: meta.OpRemoveXattr, Ino: ino, Name: name}, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return result{}, t.below.RemoveXattr(ctx, req, op.Ino, name)
	})
	return err
}
