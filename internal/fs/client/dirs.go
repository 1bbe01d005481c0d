package client

import (
	"context"
	"maps"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// OpenDir opens a directory for listing.
func (c *Client) OpenDir(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32) (vfs.Opened, error) {
	c.undelivered(req)
	in := c.inodes.get(ino)
	in.mu.Lock()
	in.open.count++ // keeps the directory for the program if it is removed
	in.mu.Unlock()
	fh := c.newHandle(req, 0, in, flags&^accMode, handleDir).Handle
	shares, anew := c.kernel.shareListing(req, c.handles.get(fh))
	return vfs.Opened{Handle: fh, Listing: shares, KeepCache: !anew}, nil
}

// lists sets the listing that the handle's cookies refer to. The caller holds h.mu.
func (h *handle) lists(list []meta.Dirent, version, epoch uint64) {
	h.list, h.read, h.epoch = list, true, epoch
	h.slot[handleListed].Store(uint64(len(list)) + 1)
	h.slot[handleVersion].Store(version)
}

// ReleaseDir ends a listing.
func (c *Client) ReleaseDir(ino ids.Inode, fh uint64) {
	c.backlog.attributeClose(c.handles.get(fh))
	h := c.handles.remove(fh)
	if h != nil {
		h.unshare()
		h.close()
		c.leases.closeInode(h.in, false, h.slot)
	}
}

// ReadDir emits entries of the listing that was taken when the handle last read from the start. A cookie is a
// position in that listing.
func (c *Client) ReadDir(ctx context.Context, req vfs.Request, dir ids.Inode, fh, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	h := c.handles.get(fh)
	if h == nil {
		return errs.E(errs.Invalid, "list", "", "no such handle")
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	from := h.place(cookie)
	if cookie == 0 || !h.read {
		began := h.slot[handleListed].Load()
		if cookie != 0 && began == from+1 {
			return c.kernel.endListing(h) // the previous process had reached the end
		}
		epoch := c.sess.Epoch() + c.sess.Losses()
		list, version, err := c.names.listing(ctx, h.in)
		if err != nil {
			return err
		}
		if cookie != 0 && began != 0 && (version == 0 || version != h.slot[handleVersion].Load()) {
			return errs.E(errs.IO, "list", "", "cannot resume the listing: the daemon was killed and the directory has changed since")
		}
		h.lists(list, version, epoch)
		h.in.mu.Lock()
		h.in.names.ahead.last = ""
		h.in.names.ahead.next = max(h.in.names.ahead.next, aheadFirst) // a program that lists a directory often stats its entries
		h.in.mu.Unlock()
		c.flusher.atimes.touch(h.in, h.flags)
	}
	if from >= uint64(len(h.list)) {
		return c.kernel.endListing(h)
	}
	var room []vfs.Entry // reused, because emit keeps no entry
	if plus {
		room = make([]vfs.Entry, min(listedAtOnce, len(h.list)))
	}
	for i := from; i < uint64(len(h.list)); {
		part := h.list[i:min(i+listedAtOnce, uint64(len(h.list)))]
		at := make([]*vfs.Entry, len(part))
		if plus {
			c.kernel.listedEntries(req, h.in, part, at, room)
		}
		for j, ent := range part {
			if i++; emit(ent, h.cookie(i), at[j]) {
				continue
			}
			for _, e := range at[j:] {
				if e != nil {
					c.kernel.forget(e.Attr.Ino, 1)
				}
			}
			return nil
		}
	}
	return nil
}

// listedAtOnce is how many entries of a listing are looked at together.
const listedAtOnce = 64

// listing returns a directory's entries sorted by name, from the cache or the leader. The version is 0 if the
// entries are not from a single version.
func (nc *nameCache) listing(ctx context.Context, d *inode) (list []meta.Dirent, version uint64, err error) {
	nc.revalidate(ctx, d)
	d.mu.Lock()
	if d.holds(nc.sess, server.Read) && d.names.complete {
		defer d.mu.Unlock()
		return d.names.list(), d.attr.Version, nil
	}
	d.mu.Unlock()
	for try := 0; ; try++ {
		list, version, err = nc.listRemote(ctx, d)
		// A large directory that keeps changing is listed page by page. Unchanged entries appear exactly once, as
		// POSIX requires.
		if err != nil || version != 0 || try == 3 {
			return list, version, err
		}
	}
}

// listRemote reads a listing from the leader page by page. The version is 0 if the pages differ in theirs.
func (nc *nameCache) listRemote(ctx context.Context, d *inode) (list []meta.Dirent, version uint64, err error) {
	whole := true
	d.mu.Lock()
	own := d.exclusiveFrom(nc.sess)
	d.mu.Unlock()
	for after, first, size := "", true, 0; ; first = false {
		d.mu.Lock()
		r, err := nc.readPage(ctx, d, after)
		if err != nil {
			d.mu.Unlock()
			return nil, 0, err
		}
		if first {
			version = r.Attr.Version
		}
		whole = whole && r.Attr.Version == version
		list = append(list, r.Entries...)
		if r.More && len(r.Entries) > 0 {
			d.mu.Unlock()
			for _, e := range r.Entries {
				after, size = e.Name, size+entryBytes+len(e.Name)
			}
			if err := nc.inodes.cfg.checkPaged(size); err != nil {
				return nil, 0, err
			}
			continue
		}
		if own() { // what is known here is newer than the answer
			if d.names.entries == nil {
				d.names.entries = make(map[string]dentry, len(list))
			}
			if !d.names.complete {
				for _, e := range list {
					if _, known := d.names.entries[e.Name]; !known {
						d.names.entries[e.Name] = dentry{e.Ino, e.Mode}
					}
				}
				maps.DeleteFunc(d.names.entries, func(_ string, e dentry) bool { return e.ino == 0 })
				d.names.complete = true
			}
			list, version = d.names.list(), d.attr.Version
			d.mu.Unlock()
			return list, version, nil
		}
		if whole && d.holds(nc.sess, server.Read) && d.attr.Version == version {
			d.names.entries = make(map[string]dentry, len(list))
			for _, e := range list {
				d.names.entries[e.Name] = dentry{e.Ino, e.Mode}
			}
			d.names.complete = true
		}
		d.mu.Unlock()
		if !whole {
			version = 0
		}
		return list, version, nil
	}
}

// readPage asks the leader for the entries after a name. The caller holds d.mu, which is released meanwhile.
func (nc *nameCache) readPage(ctx context.Context, d *inode, after string) (server.ReadDirReply, error) {
	d.hold.Expect()
	d.mu.Unlock()
	r, s, err := session.Ask[server.ReadDirReply](ctx, nc.sess, server.MethodReadDir, func(k server.Caller) any {
		return server.ReadDirRequest{Caller: k, Dir: d.ino, After: after}
	})
	d.mu.Lock()
	d.hold.Arrived()
	d.changed()
	if err == nil {
		nc.leases.install(d, r.Dir, &r.Attr, s)
	}
	return r, err
}

// StatFS returns the volume's totals and the free space of the fullest storage node.
func (c *Client) StatFS(ctx context.Context, _ vfs.Request, _ ids.Inode) (vfs.StatFS, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	r, _, err := session.Ask[server.StatReply](ctx, c.sess, server.MethodStat, func(k server.Caller) any { return server.StatRequest{Caller: k} })
	if err != nil {
		return vfs.StatFS{}, err
	}
	return c.spaceWith(r), nil
}

// spaceWith combines the leader's totals with what this node knows of the disks.
func (c *Client) spaceWith(r server.StatReply) vfs.StatFS {
	const bs = 4096
	free := c.cfg.Space()
	avail, used := free-min(free, Reserve), r.Bytes
	if c.cfg.Used != nil { // removed content counts until it is reclaimed, so the total size stays constant
		used = c.cfg.Used()
	}
	return vfs.StatFS{
		Blocks: (used + avail) / bs, Free: avail / bs, Avail: avail / bs,
		Files: r.Inodes + 1<<32, FilesFree: 1 << 32, BlockSize: bs, NameLen: meta.MaxName,
	}
}
