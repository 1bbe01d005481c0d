package sessionfs

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// maxFailures bounds the files whose failed publication is remembered for their next rename, link or fsync.
const maxFailures = 1 << 12

// Flush publishes the draft when its writer closes its last descriptor, or loses its lock.
func (t *Tree) Flush(ctx context.Context, req vfs.Request, id ids.Inode, fh, owner uint64) error {
	ino, v := t.resolve(id)
	if v == nil {
		return t.Tree.Flush(ctx, req, ino, fh, owner)
	}
	err := t.beforeUnlock(req, v.file, owner)
	h := t.handle(v, fh)
	c, d := t.binding(v)
	if h == nil {
		err = errCopyGone
	} else if err == nil && h.writes() && c.Unpublished() && t.closes(req, d, h) {
		err = t.publish(req, d, fh, false)
	}
	if err != nil && d != nil { // a rename may arrive before the release
		t.mu.Lock()
		if c.Unpublished() {
			t.noteFailure(ino)
		}
		if h != nil {
			h.closeFailed = true
		}
		t.mu.Unlock()
	}
	return cmp.Or(err, t.Tree.Flush(ctx, req, ino, fh, owner))
}

// closes reports whether a Flush ends a writer's work. A shell closes duplicates before the first write, and
// each child closes its inherited descriptors.
func (t *Tree) closes(req vfs.Request, d *draft, h *handle) bool {
	t.mu.Lock()
	alone := d.writers == 1
	t.mu.Unlock()
	if !alone && d.size.Load() > 0 { // /proc does not say to which handle a descriptor belongs
		return h.has(stateWrote) || d.has(flagMappable) && h.slot[handleFlags].Load()&syscall.O_ACCMODE == syscall.O_RDWR
	}
	return t.heldDraft([]*draft{d}, func() []int { return sharers(h.opener(), req.Pid, d.size.Load() == 0) }) == nil
}

// Fsync publishes the view's draft.
func (t *Tree) Fsync(ctx context.Context, req vfs.Request, id ids.Inode, fh uint64, dataOnly bool) error {
	ino, v := t.resolve(id)
	if _, d := t.binding(v); d != nil {
		if err := t.publish(req, d, fh, false); err != nil {
			return err
		}
	}
	if v != nil {
		if err := t.takeFailure(v.file); err != nil {
			return err
		}
	}
	return t.Tree.Fsync(ctx, req, ino, fh, dataOnly)
}

// Release publishes what no close has: changes through a mapping, and those whose publication has failed.
func (t *Tree) Release(id ids.Inode, fh, owner uint64, unlock bool) {
	ino, v := t.resolve(id)
	if h := t.handle(v, fh); h != nil {
		t.release(v, h, fh)
	}
	t.Tree.Release(ino, fh, owner, unlock)
}

func (t *Tree) release(v *view, h *handle, fh uint64) {
	var err error
	if h.writes() {
		t.mu.Lock()
		h.releasing = true
		t.mu.Unlock()
		err = t.leaveDraft(vfs.Request{Pid: h.opener()}, v, fh, h.has(stateWrote|stateLocked))
	}
	t.mu.Lock()
	if err != nil {
		t.blame(h, v.file.ino, err)
	}
	delete(t.jobWriters, h)
	delete(v.handles, fh)
	t.mu.Unlock()
	t.cfg.Memory.Free(h.slot)
	t.leave(v)
}

// leaveDraft ends a writer's use of a view's draft. It publishes the draft if asked to, and after the last writer.
func (t *Tree) leaveDraft(req vfs.Request, v *view, fh uint64, publish bool) (err error) {
	t.mu.Lock()
	d := v.draft
	d.writers--
	last := d.writers == 0
	t.mu.Unlock()
	if last || publish {
		err = t.publish(req, d, fh, false)
	}
	if last { // otherwise the remaining writers try again
		t.endDraft(d, err)
	}
	return err
}

// endDraft turns a draft into a finished version. failure is the result of its last publication.
func (t *Tree) endDraft(d *draft, failure error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	v, f, c := d.view, d.view.file, d.copy
	published := !c.Unpublished()
	if !published {
		a := c.Record().Attr
		a.Size, a.Mtime, a.Ctime = d.size.Load(), d.mtime(), 0 // matches no version
		c.SetRecord(&copies.Record{Attr: a, Path: []byte(t.path(f.ino))})
		if failure != nil {
			t.setAside(c, failure.Error())
		} else if t.saveRemoved(d) != nil {
			t.setAside(c, "the file was replaced or removed before it was published")
		} else {
			t.markSafe(c)
		}
	} else if r := c.Record(); r.Sums != nil && r.Attr.Size > 0 {
		t.store.Cache(c)
	}
	d.over = true
	t.mu.Lock()
	v.draft, v.size = nil, d.size.Load()
	v.slot[viewMtime].Store(uint64(d.mtime()))
	f.drafts = slices.DeleteFunc(f.drafts, func(x *draft) bool { return x == d })
	delete(t.drafts, d)
	if published && (f.current == nil || f.current.users == 0) {
		f.current = v
	}
	if failure != nil {
		t.noteFailure(f.ino)
	}
	t.cfg.Memory.Free(d.slot)
	t.mu.Unlock()
	t.changed(f.ino, 0)
	close(d.ended)
}

// noteFailure is for takeFailure. The caller holds t.mu.
func (t *Tree) noteFailure(ino ids.Inode) {
	t.forgetFailure(ino)
	t.failures = append(t.failures[max(0, len(t.failures)-maxFailures):], ino)
}

// takeFailure fails once after a close or release could not publish a file, because a shell ignores the error of a close
// and goes on to rename the file.
func (t *Tree) takeFailure(f *file) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.forgetFailure(f.ino) {
		return nil
	}
	return errUnpublished(f.ino)
}

// forgetFailure reports whether there was one. The caller holds t.mu.
func (t *Tree) forgetFailure(ino ids.Inode) bool {
	n := len(t.failures)
	t.failures = slices.DeleteFunc(t.failures, func(x ids.Inode) bool { return x == ino })
	return len(t.failures) < n
}

func (t *Tree) markSafe(c *copies.Copy) {
	if err := c.MarkSafe(); err != nil {
		t.cfg.Log.Warn("a file may be reported as unpublished by mistake", "err", err)
	}
}

// setAside hands an unpublished copy to unum lost, or else keeps it as a plain file. If both fail, the copy stays
// until the next start tries again.
func (t *Tree) setAside(c *copies.Copy, why string) {
	path := string(c.Record().Path)
	err := t.saveLost(c, why)
	if err != nil && c.Sync() == nil {
		err = t.cfg.Lost.Link(c.File.Name(), path)
	}
	if err != nil {
		t.cfg.Log.Error("changes were not published and remain in a local file", "path", path, "file", c.File.Name(), "why", why, "err", errors.Join(err, c.Sync()))
		return
	}
	t.cfg.Log.Error("changes were not published: see unum status", "path", path, "why", why)
	t.markSafe(c)
}

func (t *Tree) saveLost(c *copies.Copy, why string) error {
	r := c.Record()
	size, err := c.File.Seek(0, io.SeekEnd)
	if err != nil || size == 0 {
		return err
	}
	chunks, err := c.Chunks()
	if err != nil {
		return err
	}
	if err := t.store.FreeDisk(uint64(len(chunks)) * copies.ChunkSize); err != nil {
		return err
	}
	data, err := unix.Mmap(int(c.File.Fd()), 0, int(size), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	defer unix.Munmap(data)
	f := lostfound.File{Path: strings.ToValidUTF8(strings.TrimPrefix(string(r.Path), "/"), "?"), Attr: r.Attr, Known: true, Content: true}
	f.Attr.Size, f.Attr.Mode = uint64(size), cmp.Or(f.Attr.Mode&^setID, syscall.S_IFREG|0o600) // a power loss may have taken the record
	for _, i := range chunks {
		b := data[i*copies.ChunkSize : min((i+1)*copies.ChunkSize, uint64(size))]
		f.Changed = append(f.Changed, meta.Extent{Off: i * copies.ChunkSize, Len: uint32(len(b)), Data: b})
	}
	_, err = t.cfg.Lost.Put(lostfound.Rest{Group: r.Attr.Ino.Volume().Group(), Time: time.Now().UnixNano(), Why: strings.ToValidUTF8(why, "?")}, []lostfound.File{f})
	return err
}
