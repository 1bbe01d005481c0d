package client

import (
	"context"
	"maps"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// maxMissing is how many missing names a directory caches unless it has the whole listing. Compilers look for
// that many headers, and other programs for any number of names.
const maxMissing = 4096

// nameCache resolves and lists names. It caches them in each directory's dirState.
type nameCache struct {
	count  *counts
	sess   *session.Session
	inodes *inodeTable
	kernel *kernelCache
	leases *leaseHolder

	removals removalRun
}

// Lookup resolves one name from the directory's cached entries, or asks the leader, whose reply grants leases.
func (c *Client) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	if len(name) > meta.MaxName {
		return vfs.Entry{}, errs.E(errs.TooLong, "lookup", "", "%d bytes, limit %d", len(name), meta.MaxName)
	}
	if name == "." || name == ".." {
		return c.byNumber(ctx, req, parent, name == "..")
	}
	d := c.inodes.get(parent)
	c.kernel.awaitTree(ctx, req, d)
	e, err := c.names.lookup(ctx, req, d, name)
	if err == nil {
		c.kernel.promiseName(req, d, name, &e)
		c.kernel.warm(req, d, true)
	}
	if errs.Has(err, errs.NotFound) {
		e.Named = c.kernel.promiseAbsence(req, d, name)
	}
	return e, err
}

// lookup resolves a name and counts a lookup.
func (nc *nameCache) lookup(ctx context.Context, req vfs.Request, d *inode, name string) (vfs.Entry, error) {
	for {
		d.mu.Lock()
		if d.holds(nc.sess, server.Read) {
			d.used = clock.Now()
			e, ok := d.names.entries[name]
			missing := ok && e.ino == 0 || !ok && d.names.complete
			d.mu.Unlock()
			if missing {
				nc.count.hits.Add(1)
				return vfs.Entry{}, errs.NotFound.Err()
			}
			if ok {
				nc.prefetch(ctx, d, name, e.ino)
				ent, err := nc.entry(ctx, req, d, name, e.ino)
				if (err == nil || errs.Has(err, errs.NotFound)) && !nc.leadsTo(d, name, e.ino) {
					if err == nil {
						nc.kernel.forget(e.ino, 1)
					}
					continue // the name may have led to another inode meanwhile
				}
				return ent, err
			}
			if nc.revalidate(ctx, d) {
				continue
			}
			d.mu.Lock()
			d.names.wanted++
			worth := uint64(d.names.wanted-1)*listPer >= d.attr.Size && d.names.wanted > 1 && !d.names.complete && nc.inodes.cfg.mayList(d)
			d.mu.Unlock()
			if worth { // all at once
				if _, _, err := nc.listing(ctx, d); err != nil && !errs.Has(err, errs.Unauthorized) {
					return vfs.Entry{}, err
				}
				if nc.complete(d) {
					continue
				}
			}
		} else {
			mine := time.Duration(nc.kernel.cfg.stamp()-d.changes.Named()).Abs() < time.Second // a node with a fast clock may have set a later time
			d.mu.Unlock()
			if mine && nc.leases.acquireForNames(ctx, d) { // it is this node's turn to change names there
				continue
			}
		}
		e, again, err := nc.lookupRemote(ctx, req, d, name)
		if e.Attr.Size >= storeFrom && !req.InProcess && nc.kernel.keepPages(nc.inodes.get(e.Attr.Ino)) {
			e.Until = 0
		}
		if !again {
			return e, err
		}
	}
}

// complete reports whether all names of a directory are cached.
func (nc *nameCache) complete(d *inode) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.holds(nc.sess, server.Read) && d.names.complete
}

// byNumber returns the entry of an inode, or of the directory it is in, and counts
// a lookup.
func (c *Client) byNumber(ctx context.Context, req vfs.Request, ino ids.Inode, parent bool) (vfs.Entry, error) {
	if parent {
		d, err := c.GetAttr(ctx, req, ino)
		if err != nil {
			return d, err
		}
		ino = d.Attr.Parent
	}
	e, err := c.names.entry(ctx, req, nil, "", ino)
	if err == nil && e.Attr.Nlink == 0 { // what still has it open has it in the kernel
		c.kernel.forget(ino, 1)
		return vfs.Entry{}, errs.NotFound.Err()
	}
	return e, err
}

// leadsTo reports whether a name is known to lead to ino now.
func (nc *nameCache) leadsTo(d *inode, name string, ino ids.Inode) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.holds(nc.sess, server.Read) && d.names.entries[name].ino == ino
}

// entry returns the entry of an inode that was found by name, or by number if d is nil, and counts a lookup.
func (nc *nameCache) entry(ctx context.Context, req vfs.Request, d *inode, name string, ino ids.Inode) (vfs.Entry, error) {
	in, unpin := nc.inodes.pin(ino)
	defer unpin()
	var e vfs.Entry
	once, err := nc.leases.ensure(ctx, in, need{mode: server.Read, once: true}, func() {
		e = nc.kernel.entry(req, in)
		nc.kernel.countLookup(req, in)
		if d != nil {
			in.found(d, name)
		}
	})
	if once != nil {
		e = vfs.Entry{Attr: *once}
		in.mu.Lock()
		nc.kernel.countLookup(req, in)
		if d != nil {
			in.parent, in.name = d.ino, name
		}
		in.seen(once)
		in.mu.Unlock()
	}
	if !req.InProcess && nc.kernel.keepPages(in) {
		e.Until = 0
	}
	return e, err
}

// found records the name under which the kernel learns of a leased inode. The caller holds in.mu.
func (in *inode) found(d *inode, name string) {
	in.parent, in.name = d.ino, name
	in.kernel.shown, in.kernel.shownCtime = clock.Now(), in.attr.Ctime
}

// seen notes attributes that came without a lease. The caller holds in.mu.
func (in *inode) seen(a *meta.Attr) {
	in.kernel.sized = in.kernel.sized && a.Size == in.attr.Size
	if !in.hold.Has(server.Read) {
		in.update(a)
	}
}

// lookupRemote asks the leader for a name. It sets again if the name or its inode may have changed locally meanwhile.
func (nc *nameCache) lookupRemote(ctx context.Context, req vfs.Request, d *inode, name string) (_ vfs.Entry, again bool, err error) {
	d.mu.Lock()
	d.hold.Expect()
	own := d.exclusiveFrom(nc.sess)
	d.mu.Unlock()
	nc.count.misses.Add(1)
	r, s, err := session.Ask[server.LookupReply](ctx, nc.sess, server.MethodLookup, func(k server.Caller) any {
		return server.LookupRequest{Caller: k, Parent: d.ino, Name: name}
	})
	nc.leases.countWait(ctx, r.Dir)
	nc.leases.countWait(ctx, r.Child)
	d.mu.Lock()
	d.hold.Arrived()
	d.changed()
	if err != nil {
		d.mu.Unlock()
		return vfs.Entry{}, false, err
	}
	if r.Ino != 0 && r.Ino == d.ino {
		d.mu.Unlock()
		return vfs.Entry{}, false, errs.E(errs.Corrupt, "lookup", "", "directory %d contains itself", d.ino)
	}
	nc.leases.install(d, r.Dir, &r.DirAttr, s)
	if _, known := d.names.entries[name]; own() && (known || d.names.complete) {
		d.mu.Unlock()
		return vfs.Entry{}, true, nil
	}
	nc.remember(d, own() || d.attr.Version == r.DirAttr.Version, name, dentry{r.Ino, r.Attr.Mode})
	d.mu.Unlock()
	if r.Ino == 0 {
		return vfs.Entry{}, false, errs.NotFound.Err()
	}
	in, unpin := nc.inodes.pin(r.Ino)
	defer unpin()
	in.mu.Lock()
	if r.Child.Mode == server.Write && in.hold.Mode() == server.None {
		// The leader has renewed a write lease that this node has released since, perhaps after more changes. The
		// release named the older grant, so the floor does not cover this one.
		in.mu.Unlock()
		if _, err := nc.leases.ensure(ctx, in, need{mode: server.Read, once: true}, nil); err != nil && !errs.Has(err, errs.NotFound) {
			return vfs.Entry{}, false, err
		}
		return vfs.Entry{}, true, nil
	}
	defer in.mu.Unlock()
	nc.leases.installWith(in, r.Child, &r.Attr, r.Content, s)
	nc.kernel.countLookup(req, in)
	in.parent, in.name = d.ino, name
	if in.holds(nc.sess, server.Read) {
		e := nc.kernel.entry(req, in)
		e.Attr.Version = min(e.Attr.Version, r.Attr.Version) // the name may not have outlived that
		return e, false, nil
	}
	in.seen(&r.Attr)
	return vfs.Entry{Attr: r.Attr}, false, nil
}

// exclusiveFrom is called before the leader is asked about a directory's names. The function that it returns
// reports whether only this node can have changed them since. The cache then overrides the reply, and the
// rest of the reply is still true. Both are called with d.mu held.
func (d *inode) exclusiveFrom(sess *session.Session) func() bool {
	since, held := d.generation, d.holds(sess, server.Write)
	return func() bool { return held && d.generation == since && d.holds(sess, server.Write) }
}

// remember caches the leader's answer for a name if it is still current. The caller holds d.mu.
func (nc *nameCache) remember(d *inode, still bool, name string, e dentry) {
	if !d.holds(nc.sess, server.Read) || !still {
		return
	}
	if d.names.entries == nil {
		d.names.entries = map[string]dentry{}
	}
	if e.ino == 0 {
		d.lacks(name)
		return
	}
	d.names.entries[name] = e
}

// lacks notes that there is no such name. The caller holds d.mu.
func (d *inode) lacks(name string) {
	if d.names.complete {
		delete(d.names.entries, name)
		return
	}
	if d.names.missing++; d.names.missing > maxMissing && d.changes.Names() == 0 { // otherwise the leader may still have some of these names
		maps.DeleteFunc(d.names.entries, func(_ string, e dentry) bool { return e.ino == 0 })
		d.names.missing = 1
	}
	d.names.entries[name] = dentry{}
}

// resolve fills in what a name leads to. It returns false if that cannot be known under a lease.
func (nc *nameCache) resolve(ctx context.Context, req vfs.Request, p *place) bool {
	for range ownTries {
		p.dir.mu.Lock()
		e, known := p.dir.names.entries[p.name]
		known = (known || p.dir.names.complete) && p.dir.holds(nc.sess, server.Read)
		p.dir.mu.Unlock()
		if known {
			if p.in = nil; e.ino != 0 {
				p.in = nc.inodes.get(e.ino)
			}
			return true
		}
		e2, err := nc.lookup(ctx, req, p.dir, p.name)
		if err == nil {
			nc.kernel.forget(e2.Attr.Ino, 1)
		} else if !errs.Has(err, errs.NotFound) {
			return false
		}
	}
	return false
}

// stat returns the attributes of a name without crossing into another volume or counting a lookup.
func (nc *nameCache) stat(ctx context.Context, req vfs.Request, dir ids.Inode, name string) (meta.Attr, error) {
	e, err := nc.lookup(ctx, req, nc.inodes.get(dir), name)
	if err == nil {
		nc.kernel.forget(e.Attr.Ino, 1)
	}
	return e.Attr, err
}

// target returns the cached inode that a name leads to, or nil. It looks the name up if the kernel may cache
// it.
func (nc *nameCache) target(ctx context.Context, req vfs.Request, d *inode, name string) *inode {
	in := nc.inodes.child(d, name)
	d.mu.Lock()
	ask := in == nil && d.names.promised.hold()
	d.mu.Unlock()
	if !ask {
		return in
	}
	e, err := nc.lookup(ctx, req, d, name)
	if err != nil {
		return nil
	}
	defer nc.kernel.forget(e.Attr.Ino, 1)
	return nc.inodes.get(e.Attr.Ino)
}

// Forget subtracts from the kernel's lookups.
func (c *Client) Forget(ino ids.Inode, n uint64) {
	c.kernel.forget(ino, n)
	if !c.sess.Resting() {
		return
	}
	if in := c.inodes.awake(ino); in != nil && ino != ino.Volume().Root() { // no sweep may follow
		c.inodes.drop(in, true)
	}
}
