package rollback

import (
	"context"
	"fmt"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// before comes before j, which may be nil, changes an inode, and its content in s. back: by a page from a mapping.
func (t *Tree) before(ctx context.Context, req vfs.Request, j *job, ino ids.Inode, s span, back bool) error {
	if j == nil || j.ready(ino, s) {
		return nil
	}
	epoch := t.client.Standing(ino).Epoch
	err := t.awaitLog(req, ino, back, func(ctx context.Context) error {
		return t.note(&noting{ctx: ctx, job: j, about: ino, back: back}, func(n *noting) error { return n.change(ino, s) })
	})
	if err == nil || err == errLost || !back {
		return err
	}
	// The page goes ahead of the logs. With the mark, a reader waits for them, even after a crash of this node.
	if !t.client.ExtendTag(req.Connection(), ino, markName, func(was []byte) []byte { return withLogs(was, j.live()) }) {
		t.cfg.Log.Warn("cannot mark a file that a job has changed", "job", uint64(j.Job), "inode", uint64(ino))
	}
	t.retryLog(req, j, ino, epoch, func(ctx context.Context) error { return t.tell(ctx, j.Logs, t.unnoted(ino, "", err)) })
	return nil
}

// withLogs returns a mark that also names logs, and is not that of an output file.
func withLogs(mark []byte, logs []*jobLog) []byte {
	named := slices.Collect(slices.Chunk(mark[:len(mark)&^7], 8))
	for log := range slices.Chunk(markOf(logs), 8) {
		if !slices.ContainsFunc(named, func(b []byte) bool { return slices.Equal(b, log) }) {
			named = append(named, log)
		}
	}
	return slices.Concat(named...)
}

// change does f, by which who changes an inode, and its content in s.
func (t *Tree) change(ctx context.Context, req vfs.Request, ino ids.Inode, s span, f func() error) error {
	j := t.jobs.of(req.Pid)
	if err := t.before(ctx, req, j, ino, s, false); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	return t.used(ctx, req, j, ino, wasChanged)
}

// Rewrite runs f, which replaces a file's content for the caller without passing through this tree.
func (t *Tree) Rewrite(ctx context.Context, req vfs.Request, ino ids.Inode, f func() error) error {
	return t.change(ctx, req, ino, from(0), f)
}

// Open opens a file.
func (t *Tree) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	j := t.jobs.of(req.Pid)
	if flags&syscall.O_TRUNC != 0 && !opensOutput(req, j, flags) {
		if err := t.before(ctx, req, j, ino, from(0), false); err != nil {
			return vfs.Opened{}, err
		}
	}
	o, err := t.client.Open(ctx, req, ino, flags, killPriv)
	if err == nil {
		err = t.opened(ctx, req, j, ino, o.Handle, flags)
	}
	return o, err
}

// opened comes when a file is open. If it fails that is closed again.
func (t *Tree) opened(ctx context.Context, req vfs.Request, j *job, ino ids.Inode, fh uint64, flags uint32) error {
	if j != nil { // the thread may end, and leave it to others of the job
		t.client.SetOpener(ino, fh, uint32(j.Shim))
	}
	how := wasOpened
	if flags&syscall.O_TRUNC != 0 {
		how = wasChanged
	} else if flags&syscall.O_ACCMODE == syscall.O_RDONLY {
		how = wasRead
	}
	err := t.used(ctx, req, j, ino, how)
	if err == nil && opensOutput(req, j, flags) {
		err = t.declareOutput(ctx, ino)
	}
	if err != nil {
		t.client.Release(ino, fh, 0, false)
	}
	return err
}

// Read reads content.
func (t *Tree) Read(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, buf []byte) (int, error) {
	n, err := t.client.Read(ctx, req, ino, fh, off, buf)
	if err != nil || t.unmarked(ino, nil, wasRead) {
		return n, err
	}
	return n, t.used(ctx, req, t.readingJob(req.Pid, ino, fh), ino, wasRead)
}

// Write changes content.
func (t *Tree) Write(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (n int, err error) {
	s := span{off, off + uint64(len(data))}
	if w.FromCache {
		return t.writeBack(ctx, req, ino, fh, s, data, w)
	}
	if w.Append {
		s = span{}
	}
	err = t.change(ctx, req, ino, s, func() (err error) {
		n, err = t.client.Write(ctx, req, ino, fh, off, data, w)
		return err
	})
	return n, err
}

// writeBack takes pages that come back from a mapping. They are taken whatever becomes of the logs: the program could not
// write them again.
func (t *Tree) writeBack(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, s span, data []byte, w vfs.WriteInfo) (int, error) {
	jobs := t.mappers(ino)
	for _, j := range jobs {
		_ = t.before(ctx, req, j, ino, s, true) // the session is lost: fs/client sets them aside
	}
	n, err := t.client.Write(ctx, req, ino, fh, s.from, data, w)
	if err != nil || len(jobs) > 0 || t.unmarked(ino, nil, wasChanged) {
		return n, err
	}
	epoch := t.client.Standing(ino).Epoch
	tell := func(ctx context.Context) error {
		return t.tellMarked(ctx, ino, nil, wasChanged, fmt.Sprintf("on node %v through a mapping", t.cfg.Self))
	}
	if t.awaitLog(req, ino, true, tell) != nil {
		t.retryLog(req, ino, ino, epoch, tell)
	}
	return n, nil
}

// SetAttr changes attributes.
func (t *Tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, a vfs.SetAttr) (e vfs.Entry, err error) {
	var s span
	if a.Mask&meta.SetSize != 0 {
		s = from(a.Size)
	}
	err = t.change(ctx, req, ino, s, func() (err error) {
		e, err = t.client.SetAttr(ctx, req, ino, fh, a)
		return err
	})
	return e, err
}

// Fallocate changes how space is taken.
func (t *Tree) Fallocate(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off, length uint64, mode uint32) error {
	var s span
	if mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0 {
		s = span{off, off + length}
	}
	return t.change(ctx, req, ino, s, func() error { return t.client.Fallocate(ctx, req, ino, fh, off, length, mode) })
}

// GetXattr returns one extended attribute.
func (t *Tree) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	if meta.Private(name) {
		return nil, errs.NoData.Err()
	}
	return t.client.GetXattr(ctx, req, ino, name)
}

// ListXattr returns the names of all extended attributes.
func (t *Tree) ListXattr(ctx context.Context, req vfs.Request, ino ids.Inode) ([]string, error) {
	names, err := t.client.ListXattr(ctx, req, ino)
	if slices.ContainsFunc(names, meta.Private) {
		names = slices.DeleteFunc(slices.Clone(names), meta.Private)
	}
	return names, err
}

// SetXattr sets an extended attribute.
func (t *Tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	if meta.Private(name) {
		return errs.Permission.Err()
	}
	return t.change(ctx, req, ino, span{}, func() error { return t.client.SetXattr(ctx, req, ino, name, value, flags) })
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) error {
	if meta.Private(name) {
		return errs.NoData.Err()
	}
	return t.change(ctx, req, ino, span{}, func() error { return t.client.RemoveXattr(ctx, req, ino, name) })
}
