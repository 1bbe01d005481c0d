package rollback

import (
	"context"
	"path"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Each change of a name is in the log twice: what is meant, before, and whether it was done, after. So the log says what
// a name may lead to wherever it ends, and anything else is a stranger's doing.

// name does f, by which j changes names; mean notes what is meant, and f returns what it has made. The kernel has
// the directories locked meanwhile.
func (t *Tree) name(ctx context.Context, req vfs.Request, j *job, at []place, mean func(*noting) error, f func() (made meta.Attr, err error)) error {
	since := clock.Now()
	note := func(f func(*noting) error) error { // a signal does not end it: that would be a doubt
		return t.note(&noting{ctx: req.Connection(), job: j, about: at[0].Dir, name: at[len(at)-1].Name}, f)
	}
	req.Waits()
	if begun := req.Recorded().Step; begun == 0 { // else a daemon before this one has, and may have done it
		if err := note(mean); err != nil {
			return err
		}
	}
	made, err := f()
	outcome := kindDone
	switch errs.ClassOf(err) {
	case errs.IO, errs.Timeout, errs.Unavailable, errs.NoQuorum, errs.Interrupted, errs.Corrupt: // it may be done or not
		return err
	}
	if err != nil {
		outcome = kindVoid
	}
	if nerr := note(func(n *noting) error { return n.named(at, outcome, &made, since) }); nerr != nil {
		t.cfg.Log.Warn("cannot log the outcome of a job's change", "job", uint64(j.Job), "err", nerr) // both are allowed for
	}
	return err
}

// named notes the outcome of a change of names that began at since. What it has made has the first of them.
func (n *noting) named(at []place, outcome kind, made *meta.Attr, since clock.Instant) error {
	v := n.about.Volume()
	if slices.ContainsFunc(n.job.live(), func(l *jobLog) bool { return l.ino.Volume() != v }) { // which could outlive the change
		if err := n.client.SecureVolume(n.ctx, v, since); err != nil {
			return err
		}
	}
	var es []entry
	for i := range at {
		es = append(es, entry{Kind: outcome, At: &at[i]})
	}
	if made.Ino == 0 {
		return n.writeAll(es...)
	}
	es[0].Ino = made.Ino
	return n.born(made, at[0], es...)
}

// born notes that the job has made an inode, and more.
func (n *noting) born(a *meta.Attr, at place, more ...entry) error {
	if err := n.writeAll(append(more, entry{Kind: kindBorn, Ino: a.Ino, Path: n.pathAt(at)})...); err != nil {
		return err
	}
	for _, l := range n.job.live() {
		n.learnt = append(n.learnt, func() { l.learn(a.Ino, 0) })
	}
	if !isFile(a) || a.Nlink == 0 { // a mark would cost all who ever pass through a directory
		return nil
	}
	return n.mark(a, false)
}

func (n *noting) pathAt(p place) string { return path.Join(n.lastPath(p.Dir), p.Name) }

// means returns the entry that says that a name is about to lead from one inode to another.
func (n *noting) means(p place, was, to ids.Inode) entry {
	return entry{Kind: kindName, At: &p, Was: was, Ino: to, Path: n.pathAt(p)}
}

// unname notes what it needs that an inode loses a name.
func (n *noting) unname(a *meta.Attr) error {
	switch {
	case a.Ino == 0 || a.Ino.Volume() != n.about.Volume(): // a volume's root stays where it is
		return nil
	case a.Nlink == 1:
		return n.change(a.Ino, from(0))
	}
	return n.change(a.Ino, span{})
}

// make does f, by which who makes an inode.
func (t *Tree) make(ctx context.Context, req vfs.Request, j *job, p place, f func() (vfs.Entry, error)) (e vfs.Entry, err error) {
	if j == nil {
		return f()
	}
	err = t.name(ctx, req, j, []place{p}, func(n *noting) error {
		meant := n.means(p, 0, 0) // if there is something it is refused
		meant.New = true
		return n.writeAll(meant)
	}, func() (meta.Attr, error) {
		e, err = f()
		return e.Attr, err
	})
	return e, err
}

// Create makes and opens a regular file.
func (t *Tree) Create(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, flags uint32) (e vfs.Entry, o vfs.Opened, err error) {
	j, only := t.jobs.of(req.Pid), flags
	maker := j
	if opensOutput(req, j, flags) {
		maker = nil
	} else if j != nil {
		only |= syscall.O_EXCL
	}
	e, err = t.make(ctx, req, maker, place{dir, name}, func() (e vfs.Entry, err error) {
		e, o, err = t.client.Create(ctx, req, dir, name, mode, only)
		return e, err
	})
	if errs.Has(err, errs.Exists) && only != flags { // the kernel looks again, and opens it
		err = errs.E(errs.Stale, "create", "", "another node created the file concurrently")
	}
	if err != nil {
		return e, o, err
	}
	if err := t.opened(ctx, req, j, e.Attr.Ino, o.Handle, flags); err != nil { // it may have been there
		t.client.Forget(e.Attr.Ino, 1)
		return vfs.Entry{}, vfs.Opened{}, err
	}
	return e, o, nil
}

// Tmpfile makes and opens a regular file without a name. It is born when it gets one.
func (t *Tree) Tmpfile(ctx context.Context, req vfs.Request, dir ids.Inode, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	e, o, err := t.client.Tmpfile(ctx, req, dir, mode, flags)
	if j := t.jobs.of(req.Pid); j != nil && err == nil {
		t.client.SetOpener(e.Attr.Ino, o.Handle, uint32(j.Shim))
	}
	return e, o, err
}

// Mknod makes a file of any kind but directory and symbolic link.
func (t *Tree) Mknod(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, rdev uint32) (vfs.Entry, error) {
	return t.make(ctx, req, t.jobs.of(req.Pid), place{dir, name}, func() (vfs.Entry, error) { return t.client.Mknod(ctx, req, dir, name, mode, rdev) })
}

// Mkdir makes a directory.
func (t *Tree) Mkdir(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode uint32) (vfs.Entry, error) {
	j := t.jobs.of(req.Pid)
	if j != nil && launching(req.Pid) {
		j = nil
	}
	return t.make(ctx, req, j, place{dir, name}, func() (vfs.Entry, error) { return t.client.Mkdir(ctx, req, dir, name, mode) })
}

// Symlink makes a symbolic link.
func (t *Tree) Symlink(ctx context.Context, req vfs.Request, dir ids.Inode, name, target string) (vfs.Entry, error) {
	return t.make(ctx, req, t.jobs.of(req.Pid), place{dir, name}, func() (vfs.Entry, error) { return t.client.Symlink(ctx, req, dir, name, target) })
}

// Link makes another name of a file.
func (t *Tree) Link(ctx context.Context, req vfs.Request, ino, dir ids.Inode, name string) (e vfs.Entry, err error) {
	j, p := t.jobs.of(req.Pid), place{dir, name}
	if j == nil || ino.Volume() != dir.Volume() {
		return t.client.Link(ctx, req, ino, dir, name)
	}
	first := false // of its names
	err = t.name(ctx, req, j, []place{p}, func(n *noting) error {
		a, err := n.alive(n.ctx, ino)
		if err != nil {
			return err
		}
		if first = a.Ino == 0; first {
			return n.born(&meta.Attr{Ino: ino}, p, n.means(p, 0, ino))
		}
		if err := n.change(ino, span{}); err != nil {
			return err
		}
		return n.writeAll(n.means(p, 0, ino))
	}, func() (made meta.Attr, err error) {
		if e, err = t.client.Link(ctx, req, ino, dir, name); first {
			made = e.Attr
		}
		return made, err
	})
	return e, err
}

// Unlink removes a name that is not a directory.
func (t *Tree) Unlink(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	return t.remove(ctx, req, place{dir, name}, func() error { return t.client.Unlink(ctx, req, dir, name) })
}

// Rmdir removes an empty directory.
func (t *Tree) Rmdir(ctx context.Context, req vfs.Request, dir ids.Inode, name string) error {
	return t.remove(ctx, req, place{dir, name}, func() error { return t.client.Rmdir(ctx, req, dir, name) })
}

func (t *Tree) remove(ctx context.Context, req vfs.Request, p place, f func() error) error {
	j := t.jobs.of(req.Pid)
	if j == nil {
		return f()
	}
	return t.name(ctx, req, j, []place{p}, func(n *noting) error {
		a, err := n.at(n.ctx, p)
		if err != nil || isDir(&a) && a.Size > 0 { // that is refused
			return err
		}
		if err := n.unname(&a); err != nil {
			return err
		}
		return n.writeAll(n.means(p, a.Ino, 0))
	}, func() (meta.Attr, error) { return meta.Attr{}, f() })
}

// Rename moves a name.
func (t *Tree) Rename(ctx context.Context, req vfs.Request, dir ids.Inode, name string, toDir ids.Inode, toName string, flags uint32) error {
	j, p, to := t.jobs.of(req.Pid), place{dir, name}, place{toDir, toName}
	if j == nil || dir.Volume() != toDir.Volume() {
		return t.client.Rename(ctx, req, dir, name, toDir, toName, flags)
	}
	var moved meta.Attr
	if flags&meta.RenameWhiteout != 0 {
		moved, _ = t.at(ctx, p)
	}
	return t.name(ctx, req, j, []place{p, to}, func(n *noting) error { return n.rename(p, to, flags) }, func() (made meta.Attr, err error) {
		if err = t.client.Rename(ctx, req, dir, name, toDir, toName, flags); err == nil && flags&meta.RenameWhiteout != 0 {
			if left, _ := t.at(ctx, p); left.Ino != moved.Ino { // else nothing was done; if it is not found it is taken for a stranger's
				made = left
			}
		}
		return made, err
	})
}

// rename notes what a rename means.
func (n *noting) rename(p, to place, flags uint32) error {
	a, err := n.at(n.ctx, p)
	if err != nil {
		return err
	}
	old, err := n.at(n.ctx, to)
	if err != nil || a.Ino == 0 || a.Ino == old.Ino || old.Ino != 0 && flags&meta.RenameNoReplace != 0 { // nothing is done
		return err
	}
	if v := p.Dir.Volume(); a.Ino.Volume() != v || old.Ino != 0 && old.Ino.Volume() != v {
		return errs.E(errs.NotSupported, "", "", "a volume was moved")
	}
	if err := n.change(a.Ino, span{}); err != nil {
		return err
	}
	left := n.means(p, a.Ino, 0)
	left.New = flags&meta.RenameWhiteout != 0
	if flags&meta.RenameExchange != 0 {
		left.Ino, err = old.Ino, n.change(old.Ino, span{})
	} else {
		err = n.unname(&old)
	}
	if err != nil {
		return err
	}
	return n.writeAll(left, n.means(to, old.Ino, a.Ino))
}
