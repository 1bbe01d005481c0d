package hostfs

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// hold gives a handle.
func (t *Tree) hold(h *handle) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.handle++
	if t.handle == 0 { // it stands for none
		t.handle++
	}
	t.handles[t.handle] = h
	return t.handle
}

// opened says that a handle is that of an inode.
func (t *Tree) opened(ino ids.Inode, fh uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if h, in := t.handles[fh], t.inodes[ino]; in != nil {
		h.in = in
		in.open = append(in.open, fh)
	}
}

// drop ends a handle, and has its node close the file. Whether that has opened it may
// be unknown.
func (t *Tree) drop(fh uint64) {
	t.mu.Lock()
	h := t.handles[fh]
	delete(t.handles, fh)
	if h != nil && h.in != nil {
		h.in.open = slices.DeleteFunc(h.in.open, func(o uint64) bool { return o == fh })
	}
	t.mu.Unlock()
	if h != nil {
		go t.closeThere(h.node, fh)
	}
}

// Open opens a file.
func (t *Tree) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	if flags&(unix.O_ACCMODE|unix.O_TRUNC) != unix.O_RDONLY {
		if err := t.root(req); err != nil {
			return vfs.Opened{}, err
		}
	}
	fh, _, err := t.open(ctx, ino, flags, killPriv)
	return vfs.Opened{Handle: fh, Direct: true}, err
}

// open is Open with the answer.
func (t *Tree) open(ctx context.Context, ino ids.Inode, flags uint32, killPriv bool) (fh uint64, a answer, err error) {
	n, p, err := t.at(ino)
	if err != nil {
		return 0, a, err
	}
	fh = t.hold(&handle{node: n})
	if a, _, err = t.ask(ctx, n, request{Op: opOpen, At: p, Handle: fh, Flags: flags, Kill: killPriv}, nil); err != nil {
		t.drop(fh)
		return 0, a, err
	}
	t.opened(ino, fh)
	return fh, a, nil
}

// use asks about an open file.
func (t *Tree) use(ctx context.Context, fh uint64, q request, data []byte) (a answer, out []byte, err error) {
	t.mu.Lock()
	h := t.handles[fh]
	stale := h == nil || h.in != nil && h.in.retired
	t.mu.Unlock()
	if stale {
		if q.Op != opClose {
			t.view.failIfStrict(ctx, errFileLost)
		}
		return a, nil, errs.E(errs.Stale, "", "", "the file was opened before the daemon was killed, or was modified while it was being executed")
	}
	q.Handle = fh
	return t.ask(ctx, h.node, q, data)
}

// Read reads content.
func (t *Tree) Read(ctx context.Context, req vfs.Request, _ ids.Inode, fh, off uint64, buf []byte) (int, error) {
	t.mu.Lock()
	h := t.handles[fh]
	t.mu.Unlock()
	began := time.Now()
	_, out, err := t.use(ctx, fh, request{Op: opRead, Off: off, Size: uint64(len(buf))}, nil)
	if h != nil && len(out) > 0 {
		t.readers.Add(req.Pid, h.node, len(out), time.Since(began))
	}
	return copy(buf, out), err
}

// Write changes content.
func (t *Tree) Write(ctx context.Context, req vfs.Request, _ ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	a, err := t.write(ctx, fh, request{Off: off}, data, w)
	return int(a.N), err
}

// write completes a request to write, and sends it.
func (t *Tree) write(ctx context.Context, fh uint64, q request, data []byte, w vfs.WriteInfo) (answer, error) {
	q.Op, q.Kill = opWrite, w.KillPriv
	if w.Append {
		q.Flags = unix.O_APPEND
	}
	a, _, err := t.use(ctx, fh, q, slices.Clone(data)) // it is lent until this returns, which may be sooner than it is sent
	if err == nil && w.Sync {
		_, _, err = t.use(ctx, fh, request{Op: opSync}, nil)
	}
	if err != nil {
		a.N = 0
	}
	return a, err
}

// Flush is close: what was written is with the other node.
func (t *Tree) Flush(context.Context, vfs.Request, ids.Inode, uint64, uint64) error { return nil }

// Fsync has the other node make the file durable.
func (t *Tree) Fsync(ctx context.Context, _ vfs.Request, _ ids.Inode, fh uint64, _ bool) error {
	_, _, err := t.use(ctx, fh, request{Op: opSync}, nil)
	return err
}

// FsyncDir has the other node make a directory's names durable.
func (t *Tree) FsyncDir(ctx context.Context, _ vfs.Request, ino ids.Inode, _ uint64, _ bool) error {
	_, _, err := t.do(ctx, ino, request{Op: opSync}, nil)
	return err
}

// Release ends a handle.
func (t *Tree) Release(_ ids.Inode, fh, _ uint64, _ bool) { t.drop(fh) }

// Fallocate changes how space is taken.
func (t *Tree) Fallocate(ctx context.Context, req vfs.Request, _ ids.Inode, fh, off, length uint64, mode uint32) error {
	_, _, err := t.use(ctx, fh, request{Op: opAllocate, Off: off, Size: length, Mode: mode, Kill: req.Uid != 0}, nil)
	return err
}

// Seek finds data or a hole.
func (t *Tree) Seek(ctx context.Context, _ vfs.Request, _ ids.Inode, fh, off uint64, whence uint32) (uint64, error) {
	a, _, err := t.use(ctx, fh, request{Op: opSeek, Off: off, Flags: whence}, nil)
	return a.N, err
}

// OpenDir opens a directory for listing.
func (t *Tree) OpenDir(_ context.Context, _ vfs.Request, ino ids.Inode, _ uint32) (vfs.Opened, error) {
	n, _, err := t.at(ino)
	if err != nil {
		return vfs.Opened{}, err
	}
	return vfs.Opened{Handle: t.hold(&handle{node: n})}, nil
}

// ReadDir lists a directory, of which it keeps no more than a part.
func (t *Tree) ReadDir(ctx context.Context, _ vfs.Request, ino ids.Inode, fh, cookie uint64, _ bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	t.mu.Lock()
	h := t.handles[fh]
	var now part
	if h != nil && cookie != 0 { // from the beginning it is read anew
		now = h.list
	}
	t.mu.Unlock()
	if h == nil {
		return errs.E(errs.Stale, "", "", "the file was opened before the daemon was killed")
	}
	for {
		if cookie < now.before || cookie >= now.before+uint64(len(now.names)) {
			if now.end && cookie >= now.before {
				return nil
			}
			t.mu.Lock()
			h.listing = true
			t.mu.Unlock()
			a, _, err := t.do(ctx, ino, request{Op: opList, Handle: fh, Off: cookie}, nil)
			if err != nil {
				return err
			}
			now = part{cookie, a.List, a.End}
			t.mu.Lock()
			h.list, h.listing = now, !a.End
			t.mu.Unlock()
			if len(now.names) == 0 {
				return nil
			}
		}
		// What number it has is known when it is looked up.
		e := now.names[cookie-now.before]
		cookie++
		if !emit(meta.Dirent{Name: e.Name, Ino: t.cfg.First, Mode: e.Type}, cookie, nil) {
			return nil
		}
	}
}

// ReleaseDir ends a listing.
func (t *Tree) ReleaseDir(_ ids.Inode, fh uint64) {
	t.mu.Lock()
	h := t.handles[fh]
	begun := h != nil && h.listing
	if !begun {
		delete(t.handles, fh)
	}
	t.mu.Unlock()
	if begun {
		t.drop(fh)
	}
}
