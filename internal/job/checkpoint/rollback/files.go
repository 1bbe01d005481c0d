package rollback

import (
	"context"
	"fmt"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// before comes before j, which may be nil, changes an inode, and its content in s. back: by a page from a mapping.
func (t *Tree) before(ctx context.Context, j *job, ino ids.Inode, s span, back bool) error {
	if j == nil || j.ready(ino, s) {
		return nil
	}
	epoch := t.venus.Standing(ino).Epoch
	err := t.beside(ctx, ino, back, func(ctx context.Context) error {
		return t.note(&noting{ctx: ctx, job: j, about: ino, back: back}, func(n *noting) error { return n.change(ino, s) })
	})
	if err == nil || err == errLost || err != errWanted && !back {
		return err
	}
	t.later(ctx, j, ino, epoch, func(ctx context.Context) error { return t.tell(ctx, j.Logs, t.unnoted(ino, "", err)) })
	return nil
}

// change does f, by which who changes an inode, and its content in s.
func (t *Tree) change(ctx context.Context, who fusefs.Caller, ino ids.Inode, s span, f func() error) error {
	j := t.jobOf(who.Pid)
	if err := t.before(ctx, j, ino, s, false); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	return t.used(ctx, who, j, ino, wasChanged)
}

// Open opens a file.
func (t *Tree) Open(ctx context.Context, who fusefs.Caller, ino ids.Inode, flags uint32, killPriv bool) (fusefs.Opened, error) {
	j := t.jobOf(who.Pid)
	if flags&syscall.O_TRUNC != 0 {
		if err := t.before(ctx, j, ino, from(0), false); err != nil {
			return fusefs.Opened{}, err
		}
	}
	o, err := t.venus.Open(ctx, who, ino, flags, killPriv)
	if err == nil {
		err = t.opened(ctx, who, j, ino, o.Handle, flags)
	}
	return o, err
}

// opened comes when a file is open. If it fails that is closed again.
func (t *Tree) opened(ctx context.Context, who fusefs.Caller, j *job, ino ids.Inode, fh uint64, flags uint32) error {
	if j != nil { // the thread may end, and leave it to others of the job
		t.venus.SetOpener(ino, fh, uint32(j.Shim))
	}
	how := wasOpened
	if flags&syscall.O_TRUNC != 0 {
		how = wasChanged
	} else if flags&syscall.O_ACCMODE == syscall.O_RDONLY {
		how = wasRead
	}
	err := t.used(ctx, who, j, ino, how)
	if err != nil {
		t.venus.Release(ino, fh, 0, false)
	}
	return err
}

// Read reads content.
func (t *Tree) Read(ctx context.Context, ino ids.Inode, fh, off uint64, buf []byte) (int, error) {
	n, err := t.venus.Read(ctx, ino, fh, off, buf)
	if err != nil || t.unmarked(ino, nil) {
		return n, err
	}
	who := fusefs.Asker(ctx)
	return n, t.used(ctx, who, t.jobOf(who.Pid), ino, wasRead)
}

// Write changes content.
func (t *Tree) Write(ctx context.Context, ino ids.Inode, fh, off uint64, data []byte, w fusefs.WriteInfo) (n int, err error) {
	s := span{off, off + uint64(len(data))}
	if w.FromCache {
		return t.writeBack(ctx, ino, fh, s, data, w)
	}
	if w.Append {
		s = span{}
	}
	err = t.change(ctx, w.By, ino, s, func() (err error) {
		n, err = t.venus.Write(ctx, ino, fh, off, data, w)
		return err
	})
	return n, err
}

// writeBack takes pages that come back from a mapping. They are taken whatever becomes of the logs: the program could not
// write them again.
func (t *Tree) writeBack(ctx context.Context, ino ids.Inode, fh uint64, s span, data []byte, w fusefs.WriteInfo) (int, error) {
	jobs := t.mappers(ino)
	for _, j := range jobs {
		_ = t.before(ctx, j, ino, s, true) // the session is lost: fs/client sets them aside
	}
	n, err := t.venus.Write(ctx, ino, fh, s.from, data, w)
	if err != nil || len(jobs) > 0 || t.unmarked(ino, nil) {
		return n, err
	}
	epoch := t.venus.Standing(ino).Epoch
	tell := func(ctx context.Context) error {
		return t.tellMarked(ctx, ino, nil, fmt.Sprintf("changed on node %v through a mapping", t.cfg.Self))
	}
	if t.beside(ctx, ino, true, tell) != nil {
		t.later(ctx, ino, ino, epoch, tell)
	}
	return n, nil
}

// SetAttr changes attributes.
func (t *Tree) SetAttr(ctx context.Context, who fusefs.Caller, ino ids.Inode, fh uint64, a fusefs.SetAttr) (e fusefs.Entry, err error) {
	var s span
	if a.Mask&meta.SetSize != 0 {
		s = from(a.Size)
	}
	err = t.change(ctx, who, ino, s, func() (err error) {
		e, err = t.venus.SetAttr(ctx, who, ino, fh, a)
		return err
	})
	return e, err
}

// Fallocate changes how space is taken.
func (t *Tree) Fallocate(ctx context.Context, who fusefs.Caller, ino ids.Inode, fh, off, length uint64, mode uint32) error {
	var s span
	if mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0 {
		s = span{off, off + length}
	}
	return t.change(ctx, who, ino, s, func() error { return t.venus.Fallocate(ctx, who, ino, fh, off, length, mode) })
}

// GetXattr returns one extended attribute.
func (t *Tree) GetXattr(ctx context.Context, who fusefs.Caller, ino ids.Inode, name string) ([]byte, error) {
	if meta.Private(name) {
		return nil, errs.NoData.Err()
	}
	return t.venus.GetXattr(ctx, who, ino, name)
}

// ListXattr returns the names of all extended attributes.
func (t *Tree) ListXattr(ctx context.Context, who fusefs.Caller, ino ids.Inode) ([]string, error) {
	names, err := t.venus.ListXattr(ctx, who, ino)
	if slices.ContainsFunc(names, meta.Private) {
		names = slices.DeleteFunc(slices.Clone(names), meta.Private)
	}
	return names, err
}

// SetXattr sets an extended attribute.
func (t *Tree) SetXattr(ctx context.Context, who fusefs.Caller, ino ids.Inode, name string, value []byte, flags uint32) error {
	if meta.Private(name) {
		return errs.Permission.Err()
	}
	return t.change(ctx, who, ino, span{}, func() error { return t.venus.SetXattr(ctx, who, ino, name, value, flags) })
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(ctx context.Context, who fusefs.Caller, ino ids.Inode, name string) error {
	if meta.Private(name) {
		return errs.NoData.Err()
	}
	return t.change(ctx, who, ino, span{}, func() error { return t.venus.RemoveXattr(ctx, who, ino, name) })
}
