package client

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// namespace changes names, directory attributes and extended attributes: in the cache if it can
// (local_names.go), and otherwise at the leader (leader_ops.go).
type namespace struct {
	sess     *session.Session
	inodes   *inodeTable
	backlog  *backlog
	kernel   *kernelCache
	flusher  *flusher
	leases   *leaseHolder
	names    *nameCache
	recovery *lossRecovery
	writer   *fileWriter
}

// create creates an inode and counts a lookup. With open, the leader keeps the inode until unpin is called,
// even if it is removed.
func (ns *namespace) create(ctx context.Context, req vfs.Request, op meta.Op, open bool) (in *inode, unpin func(), a meta.Attr, err error) {
	op.Kind, op.Umask, op.Time = meta.OpCreate, req.Umask, ns.kernel.cfg.stamp()
	if op.Uid, op.Gid, err = ns.creator(ctx, req); err != nil {
		return nil, func() {}, a, err
	}
	unpin = func() {}
	m := effects{delta: func(d *inode, r *meta.Result) {
		d.names.entries[op.Name] = dentry{r.Ino, op.Mode}
	}}
	opened := func() {}
	if open {
		m.opened = &opened
	}
	var parent *inode
	if op.Flags&meta.CreateTmpfile == 0 {
		parent = ns.inodes.get(op.Parent)
		m.dirs = []*inode{parent}
	}
	m.grant = func(r *server.ApplyReply, s session.State) {
		res := &r.Results[0]
		var let func()
		in, let = ns.inodes.pin(res.Ino)
		unpin = func() { let(); opened() }
		in.mu.Lock()
		defer in.mu.Unlock()
		ns.kernel.countLookup(req, in)
		in.parent, in.name = op.Parent, op.Name
		if at := res.AttrOf(res.Ino); at != nil {
			a = *at
			in.seen(at)
		}
		if op.Flags&meta.CreateTmpfile != 0 {
			in.enterEpoch(s.Epoch)
			in.open.reported, in.open.kept = true, true // the last close releases it
		}
		if open {
			in.open.count++
		}
		for i, g := range r.Grants {
			if g.Ino == res.Ino && i < len(r.Attrs) && ns.leases.install(in, g, &r.Attrs[i], s) {
				if in.content.forget(); r.Attrs[i].Size == 0 {
					in.content.extents.Set(nil)
				}
				a = in.attr
			}
		}
	}
	if len(op.Name) > meta.MaxName {
		return nil, unpin, a, errs.TooLong.Err()
	}
	if err = ns.writer.checkSpace(ctx, req, 0); err != nil {
		return nil, unpin, a, err
	}
	if was, err := ns.sess.DoneBefore(ctx, req); was || err != nil {
		return ns.createdBefore(ctx, req, &op, open, err)
	}
	if err = ns.writer.admitFile(ctx, req, &op); err != nil {
		if parent != nil && (errs.Has(err, errs.Quota) || errs.Has(err, errs.NoSpace)) {
			if _, serr := ns.names.stat(ctx, req, op.Parent, op.Name); serr == nil { // the caller may open it
				err = errs.Exists.Err()
			}
		}
		return nil, unpin, a, err
	}
	if in, unpin, a, done, err := ns.createLocal(ctx, req, parent, op, open); done || err != nil {
		if !done {
			unpin = func() {}
		} else if op.Target != "" {
			ns.inodes.cfg.totals.bulk.note(in)
		}
		return in, unpin, a, err
	}
	_, err = ns.atLeader(ctx, req, op, m)
	if err == nil && a.Ino == 0 {
		err = errs.E(errs.Corrupt, "create", "", "the reply lacks the attributes of inode %d", in.ino)
	}
	return in, unpin, a, err
}

// createdBefore is create for a request that the previous process has already executed.
func (ns *namespace) createdBefore(ctx context.Context, req vfs.Request, op *meta.Op, open bool, failed error) (in *inode, unpin func(), a meta.Attr, err error) {
	if failed != nil {
		return nil, func() {}, a, failed
	}
	e, err := ns.names.lookup(ctx, req, ns.inodes.get(op.Parent), op.Name)
	if err != nil {
		return nil, func() {}, a, err
	}
	if e.Attr.Ino != req.Recorded().Inode { // the name now leads to another inode
		ns.kernel.forget(e.Attr.Ino, 1)
		return nil, func() {}, a, session.UnknownOutcome()
	}
	in, unpin = ns.inodes.pin(e.Attr.Ino)
	if open {
		in.mu.Lock()
		in.open.count++
		in.mu.Unlock()
	}
	return in, unpin, e.Attr, nil
}

// Create makes and opens a regular file.
func (c *Client) Create(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	return c.createOpen(ctx, req, meta.Op{Parent: parent, Name: name, Mode: syscall.S_IFREG | mode&07777}, flags)
}

// Tmpfile makes and opens a regular file without a name.
func (c *Client) Tmpfile(ctx context.Context, req vfs.Request, parent ids.Inode, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	return c.createOpen(ctx, req, meta.Op{Parent: parent, Flags: meta.CreateTmpfile, Mode: syscall.S_IFREG | mode&07777}, flags)
}

func (c *Client) createOpen(ctx context.Context, req vfs.Request, op meta.Op, flags uint32) (vfs.Entry, vfs.Opened, error) {
	for {
		in, unpin, a, err := c.namespace.create(ctx, req, op, true)
		if errs.Has(err, errs.Exists) && flags&syscall.O_EXCL == 0 && op.Flags == 0 {
			unpin()
			e, err := c.names.lookup(ctx, req, c.inodes.get(op.Parent), op.Name)
			if errs.Has(err, errs.NotFound) {
				continue // removed again
			}
			if err != nil {
				return e, vfs.Opened{}, err
			}
			if !judged(&e.Attr, req.Uid, flags) {
				c.kernel.forget(e.Attr.Ino, 1)
				return vfs.Entry{}, vfs.Opened{}, errs.E(errs.Stale, "create", "", "another node created the file concurrently")
			}
			in, unpin := c.inodes.pin(e.Attr.Ino)
			defer unpin()
			c.kernel.forget(e.Attr.Ino, 1) // until the reply; a recall would wait for the kernel to learn of the inode
			o, err := c.open(ctx, req, in, flags, true)
			if err != nil {
				return vfs.Entry{}, o, err
			}
			// The kernel adopts the size in this reply unconditionally, and other local programs may have written
			// while the open waited. Return the latest size, without a cache timeout.
			if now, err := c.leases.getAttr(ctx, req, e.Attr.Ino); err == nil {
				e.Attr = now.Attr
			}
			in.mu.Lock()
			c.kernel.countLookup(req, in)
			in.kernel.sized = false
			in.mu.Unlock()
			return vfs.Entry{Attr: e.Attr}, o, nil
		}
		if err != nil {
			unpin()
			return vfs.Entry{}, vfs.Opened{}, err
		}
		// Opened under the lease that came with it; else one is asked for now.
		o, err := c.open(ctx, req, in, flags&^syscall.O_TRUNC, false)
		if errs.Has(err, errs.NotFound) {
			// Another node removed the file, and then the leader died and lost the record that it is open here. It
			// stays open, without content.
			o, err = c.openLost(req, in, flags), nil
			a.Nlink = 0
		}
		c.leases.closeInode(in, false, nil) // the count that create made
		unpin()
		if err != nil {
			c.kernel.forget(a.Ino, 1)
			return vfs.Entry{}, vfs.Opened{}, err
		}
		e := c.kernel.newEntry(req, in, a)
		if op.Flags&meta.CreateTmpfile == 0 {
			c.kernel.promiseName(req, c.inodes.get(op.Parent), op.Name, &e)
		}
		return e, o, nil
	}
}

// judged reports whether a caller that meant to create a file may open the existing one. The kernel assumes that
// CREATE opens a new file and checks no permissions. This function decides only the cases that need no group list.
// On ESTALE the kernel repeats the lookup and opens the file with its own checks.
func judged(a *meta.Attr, uid, flags uint32) bool {
	want := uint32(syscall.S_IRUSR)
	switch flags & accMode {
	case syscall.O_WRONLY:
		want = syscall.S_IWUSR
	case syscall.O_RDWR:
		want |= syscall.S_IWUSR
	}
	if flags&syscall.O_TRUNC != 0 {
		want |= syscall.S_IWUSR
	}
	return a.Mode&syscall.S_IFMT == syscall.S_IFREG && (uid == 0 || uid == a.Uid && a.Mode&want == want)
}

func (c *Client) make(ctx context.Context, req vfs.Request, op meta.Op) (vfs.Entry, error) {
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	in, unpin, a, err := c.namespace.create(ctx, req, op, false)
	defer unpin()
	if err != nil {
		return vfs.Entry{}, err
	}
	e := c.kernel.newEntry(req, in, a)
	c.kernel.promiseName(req, c.inodes.get(op.Parent), op.Name, &e)
	return e, nil
}

// Mknod makes a file of any kind but directory and symbolic link.
func (c *Client) Mknod(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode, rdev uint32) (vfs.Entry, error) {
	if mode&syscall.S_IFMT == 0 {
		mode |= syscall.S_IFREG
	}
	return c.make(ctx, req, meta.Op{Parent: parent, Name: name, Mode: mode, Rdev: rdev})
}

// Mkdir makes a directory.
func (c *Client) Mkdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string, mode uint32) (vfs.Entry, error) {
	return c.make(ctx, req, meta.Op{Parent: parent, Name: name, Mode: syscall.S_IFDIR | mode&07777})
}

// Symlink makes a symbolic link.
func (c *Client) Symlink(ctx context.Context, req vfs.Request, parent ids.Inode, name, target string) (vfs.Entry, error) {
	if len(target) > meta.MaxTarget {
		return vfs.Entry{}, errs.TooLong.Err()
	}
	return c.make(ctx, req, meta.Op{Parent: parent, Name: name, Mode: syscall.S_IFLNK | 0777, Target: target})
}

// Link makes another name of a file.
func (c *Client) Link(ctx context.Context, req vfs.Request, ino, parent ids.Inode, name string) (vfs.Entry, error) {
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	if len(name) > meta.MaxName {
		return vfs.Entry{}, errs.TooLong.Err()
	}
	in := c.inodes.get(ino)
	op := meta.Op{Kind: meta.OpLink, Ino: ino, Parent: parent, Name: name, Time: c.cfg.stamp()}
	if err := c.namespace.checkIntact(ctx, req, &op); err != nil {
		return vfs.Entry{}, err
	}
	if was, err := c.sess.DoneBefore(ctx, req); err != nil {
		return vfs.Entry{}, err
	} else if was {
		return c.Lookup(ctx, req, parent, name)
	}
	if err := c.writer.admitExtras(ctx, req, &op); err != nil {
		return vfs.Entry{}, err
	}
	if a, done, err := c.namespace.linkLocal(ctx, req, op, in); done || err != nil {
		e := vfs.Entry{Attr: a}
		if err == nil {
			c.kernel.promiseName(req, c.inodes.get(parent), name, &e)
		}
		return e, err
	}
	r, err := c.namespace.atLeader(ctx, req, op, effects{
		dirs:  []*inode{c.inodes.get(parent)},
		files: []*inode{in},
		delta: func(d *inode, r *meta.Result) { delete(d.names.entries, name); d.names.complete = false },
	})
	if err != nil {
		return vfs.Entry{}, err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	c.kernel.countLookup(req, in)
	if a := r.AttrOf(ino); a != nil {
		in.seen(a)
		return vfs.Entry{Attr: *a}, nil
	}
	return vfs.Entry{}, errs.E(errs.Corrupt, "link", "", "the reply lacks the attributes of inode %d", ino)
}

// Unlink removes a name that is not a directory.
func (c *Client) Unlink(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	return c.namespace.remove(ctx, req, meta.Op{Kind: meta.OpUnlink, Parent: parent, Name: name})
}

// Rmdir removes an empty directory.
func (c *Client) Rmdir(ctx context.Context, req vfs.Request, parent ids.Inode, name string) error {
	return c.namespace.remove(ctx, req, meta.Op{Kind: meta.OpRmdir, Parent: parent, Name: name})
}

// remove removes a name, locally or at the leader.
func (ns *namespace) remove(ctx context.Context, req vfs.Request, op meta.Op) error {
	ctx, cancel := ns.sess.Uninterruptible(ctx, req)
	defer cancel()
	op.Time = ns.kernel.cfg.stamp()
	ns.writer.removed.Store(int64(clock.Now()))
	d := ns.inodes.get(op.Parent)
	m := effects{dirs: []*inode{d}, delta: func(d *inode, _ *meta.Result) {
		d.lacks(op.Name)
	}}
	if ino, known := judgedBy(req, d, op.Name); known && d.sticky() {
		m.judged = &server.Judged{Ino: ino}
	}
	if was, err := ns.sess.DoneBefore(ctx, req); was || err != nil {
		return err
	}
	in := ns.names.target(ctx, req, d, op.Name)
	if op.Kind == meta.OpUnlink {
		ns.names.prefetchRemovals(ctx, d, op.Name, in)
	}
	presumed := ns.presumedAt(req, d, op.Name, in)
	if done, err := ns.removeLocal(ctx, req, op, m.judged, presumed); done || err != nil {
		return err
	}
	m.touch(in)
	if presumed != nil {
		m.guardPresumedDir(presumed, server.Judged{Ino: presumed.ino})
	}
	r, err := ns.atLeader(ctx, req, op, m)
	if err == nil {
		ns.kernel.recountRemote(ctx, req, &op, r)
		ns.kernel.recountPresumed(ctx, req, presumed, &op, r)
	}
	return err
}

// sticky reports whether users may remove only their own files from a directory. The kernel checks that against
// the inode that it has looked up, which another node may have replaced since.
func (d *inode) sticky() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.attr.Mode&syscall.S_ISVTX != 0
}

// judgedBy returns the inode for which the kernel has checked permissions, or 0 if the name was absent, and
// whether that is known.
func judgedBy(req vfs.Request, d *inode, name string) (ids.Inode, bool) {
	ino, known := req.Resolved(d.ino, name)
	if ino != 0 && ino.Volume() != d.ino.Volume() { // a mount entry, of which the kernel knows the root
		return 0, false
	}
	return ino, known
}

// Rename moves a name.
func (c *Client) Rename(ctx context.Context, req vfs.Request, parent ids.Inode, name string, newParent ids.Inode, newName string, flags uint32) error {
	ctx, cancel := c.sess.Uninterruptible(ctx, req)
	defer cancel()
	if len(newName) > meta.MaxName {
		return errs.TooLong.Err()
	}
	d, nd := c.inodes.get(parent), c.inodes.get(newParent)
	m := effects{dirs: []*inode{d}}
	if nd != d {
		m.dirs = append(m.dirs, nd)
	}
	m.delta = func(x *inode, _ *meta.Result) { // both names are asked for again
		delete(x.names.entries, name)
		delete(x.names.entries, newName)
		x.names.complete = false
	}
	op := meta.Op{Kind: meta.OpRename, Parent: parent, Name: name, ToParent: newParent, ToName: newName, Flags: flags, Time: c.cfg.stamp()}
	if flags&meta.RenameWhiteout != 0 {
		op.Uid, op.Gid = req.Uid, req.Gid
	}
	if d.sticky() || nd.sticky() {
		from, is := judgedBy(req, d, name)
		if to, known := judgedBy(req, nd, newName); is && known {
			m.judged = &server.Judged{Ino: from, ToIno: to}
		}
	}
	a, b := c.names.target(ctx, req, d, name), c.names.target(ctx, req, nd, newName)
	if b != a && b != nil {
		c.leases.linger(b)
		c.writer.removed.Store(int64(clock.Now()))
	}
	if err := c.namespace.checkIntact(ctx, req, &op); err != nil {
		return err
	}
	if was, err := c.sess.DoneBefore(ctx, req); was || err != nil {
		return err
	}
	var presumed *inode
	if flags&meta.RenameExchange == 0 {
		presumed = c.namespace.presumedAt(req, nd, newName, b)
	}
	if done, err := c.namespace.renameLocal(ctx, req, op, m.judged, presumed); done || err != nil {
		return err
	}
	if source := c.namespace.presumedAt(req, d, name, a); presumed != nil && source != nil {
		m.guardPresumedDir(presumed, server.Judged{Ino: source.ino, ToIno: presumed.ino})
	}
	m.touch(a)
	if b != a {
		m.touch(b)
	}
	m.moved = func() { c.kernel.renamed(d, name, nd, newName, flags) }
	r, err := c.namespace.atLeader(ctx, req, op, m)
	if err == nil && r.Ino != 0 {
		in, unpin := c.inodes.pin(r.Ino)
		in.mu.Lock()
		in.parent, in.name = newParent, newName
		in.mu.Unlock()
		unpin()
		c.kernel.recountRemote(ctx, req, &op, r)
		c.kernel.recountPresumed(ctx, req, presumed, &op, r)
	}
	return err
}

// Readlink returns a symbolic link's target.
func (c *Client) Readlink(ctx context.Context, _ vfs.Request, ino ids.Inode) (string, error) {
	return c.readlink(ctx, ino, 0)
}

// readlink takes the flags of open(2), for O_NOATIME.
func (c *Client) readlink(ctx context.Context, ino ids.Inode, flags uint32) (string, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	in := c.inodes.get(ino)
	var target string
	if _, err := c.leases.ensure(ctx, in, need{mode: server.Read, once: true}, func() { target = in.target }); err != nil {
		return "", err
	}
	c.flusher.atimes.touch(in, flags)
	if target != "" {
		return target, nil
	}
	r, _, err := session.Ask[server.ExtentsReply](ctx, c.sess, server.MethodExtents, func(k server.Caller) any {
		return server.ExtentsRequest{Caller: k, Ino: ino}
	})
	if err != nil {
		return "", err
	}
	if r.Target == "" {
		return "", errs.Invalid.Err()
	}
	in.mu.Lock()
	if in.holds(c.sess, server.Read) { // a link's target never changes
		in.target = r.Target
	}
	in.mu.Unlock()
	c.cfg.totals.bulk.note(in)
	return r.Target, nil
}

// checkIntact fails once if op names a file that has lost changes, so that a truncated file cannot silently
// replace a good one.
func (ns *namespace) checkIntact(ctx context.Context, req vfs.Request, op *meta.Op) error {
	switch {
	case !ns.recovery.last.since(0) && !ns.writer.droppedPages.Load():
	case op.Kind == meta.OpLink:
		return ns.inodes.get(op.Ino).takeDamage()
	case op.Kind == meta.OpRename:
		a, err := ns.names.stat(ctx, req, op.Parent, op.Name)
		if errs.Has(err, errs.NotFound) {
			return nil // the leader reports the error
		}
		if err == nil {
			err = ns.inodes.get(a.Ino).takeDamage()
		}
		if err == nil && op.Flags&meta.RenameExchange != 0 {
			err = ns.checkIntact(ctx, req, &meta.Op{Kind: op.Kind, Parent: op.ToParent, Name: op.ToName})
		}
		return err
	}
	return nil
}
