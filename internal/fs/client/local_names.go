package client

import (
	"cmp"
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A node changes names in its cache if it holds write leases on the directory and on the affected inodes. The
// changes queue in order, and are flushed in one log entry with the pending file changes. None of the leases is
// released before that, so no other node can see or change the intermediate state.
//
// The leader executes all other changes (leader_ops.go): those in directories that several nodes are changing, and
// rare kinds.

const (
	// ownTries is how many times leases are requested, while other nodes keep taking them, before the change goes
	// to the leader.
	ownTries = 4
	// busyFor is how long no lease is asked for on a directory that several nodes were changing.
	busyFor = 100 * time.Millisecond
	// turnFor is the minimum time for which a node that changes names keeps a contended directory. Nodes then take
	// turns, and each makes many changes in its turn.
	turnFor = 25 * time.Millisecond
	// listPer decides when a directory is fetched whole: when it has at most this many entries for each name that
	// was looked up.
	listPer = 256
)

// place is a name in a directory.
type place struct {
	dir  *inode
	name string
	in   *inode // what it leads to; nil: nothing
}

// tryLocal makes a name change locally and reports whether it did; otherwise the leader has to. at lists the
// names that op reads or changes, file is another inode that it affects, and child is the inode that it
// creates; both may be nil. check refuses op or defers it to the leader, and do updates the cache. Both run
// with all inodes locked.
func (ns *namespace) tryLocal(ctx context.Context, req vfs.Request, op *meta.Op, at []*place, file, child *inode, check func() (leader bool, err error), do func()) (done bool, err error) {
	began := ns.sess.Losses()
	if note := req.Recorded().Step; note != 0 && note != session.StepLocal { // the request was sent to the leader, which may have executed it
		return false, nil
	}
	for range ownTries {
		for ns.backlog.full() {
			if err := ns.flusher.flush(ctx, req); err != nil {
				return false, err
			}
		}
		var ins []*inode
		for _, p := range at {
			if !ns.leases.acquireForNames(ctx, p.dir) || !ns.names.resolve(ctx, req, p) || p.in != nil && !ns.leases.acquireForNames(ctx, p.in) {
				return false, nil
			}
			ins = append(ins, p.dir)
			if p.in != nil {
				ins = append(ins, p.in)
			}
		}
		if file != nil {
			if !ns.leases.acquireForNames(ctx, file) {
				return false, nil
			}
			ins = append(ins, file)
		}
		if child != nil && !ns.backlog.reserve(ctx, req) {
			return false, nil
		}
		slices.SortFunc(ins, func(a, b *inode) int { return cmp.Compare(a.ino, b.ino) })
		ins = slices.Compact(ins)
		if done, leader, err := ns.applyLocal(req, began, op, at, ins, child, check, do); done || leader || err != nil {
			if done {
				ns.kernel.dirsChanged(req, ins)
				ns.kernel.recountLocal(ctx, req, op)
				ns.kernel.awaitPromises(ctx, req, op)
			}
			return done, err
		}
	}
	return false, nil
}

// applyLocal makes the change if all leases and names are still as tryLocal found them.
func (ns *namespace) applyLocal(req vfs.Request, began uint64, op *meta.Op, at []*place, ins []*inode, child *inode, check func() (bool, error), do func()) (done, leader bool, err error) {
	author := ns.inodes.cfg.authors.Of(req.Pid)
	ns.backlog.cut.RLock()
	defer ns.backlog.cut.RUnlock()
	if err := author.Check(); err != nil {
		return false, false, err
	}
	if op.Kind != meta.OpSetLock && ns.backlog.harmedSince(author, began) {
		return false, false, session.LostError()
	}
	for _, in := range ins {
		in.mu.Lock()
		defer in.mu.Unlock()
	}
	if slices.ContainsFunc(ins, func(in *inode) bool { return !in.mayChange(ns.sess) }) {
		return false, false, nil
	}
	op.Time = ns.kernel.cfg.stamp()
	for _, p := range at {
		d := p.dir
		e, known := d.names.entries[p.name]
		switch {
		case !d.isDir() || d.attr.Volume != 0:
			return false, true, nil
		case d.attr.Nlink == 0:
			return false, false, errs.NotFound.Err()
		case !known && !d.names.complete || p.in == nil && e.ino != 0 || p.in != nil && p.in.ino != e.ino:
			return false, false, nil
		case d.names.entries == nil:
			d.names.entries = map[string]dentry{}
		}
	}
	if leader, err := check(); leader || err != nil {
		return false, leader, err
	}
	if ns.inodes.cfg.authorize(op, ins...) != nil { // the leader decides, and audits a refusal
		return false, true, nil
	}
	for _, in := range ins {
		op.Time = max(op.Time, in.attr.Ctime+1) // gives all inodes the same ctime, here and in the volume
	}
	if child != nil {
		child.mu.Lock()
		defer child.mu.Unlock()
		ins = append(ins, child)
	}
	if !ns.backlog.addName(req, author, op, ins, child) {
		return false, false, nil // no inode number is left, or the backlog is full
	}
	do()
	ns.backlog.events.noteLocal(req, op, ins)
	return true, false, nil
}

// mayChange reports whether names of the inode, or in it, may be changed locally now. The caller holds in.mu.
func (in *inode) mayChange(sess *session.Session) bool {
	return in.holds(sess, server.Write) && in.hold.MayName() && !in.dead
}

// entriesChanged adjusts a directory's counts of entries and subdirectories.
func (d *inode) entriesChanged(t int64, entries, dirs int) {
	if d.attr.Ctime != t { // once for each operation
		d.attr.Changed(t)
	}
	d.attr.Mtime = d.attr.Ctime
	d.attr.Size += uint64(entries)
	d.attr.Nlink += uint32(dirs)
}

// unnamed notes that an inode has lost a name.
func (in *inode) unnamed(t int64) {
	in.attr.Changed(t)
	if in.attr.Nlink--; in.isDir() {
		in.attr.Nlink = 0
	}
}

// subdirs is how many subdirectories an inode counts for where it is.
func (in *inode) subdirs() int {
	if in.isDir() {
		return 1
	}
	return 0
}

// createLocal creates an inode locally, if possible.
func (ns *namespace) createLocal(ctx context.Context, req vfs.Request, d *inode, op meta.Op, open bool) (in *inode, unpin func(), a meta.Attr, done bool, err error) {
	if op.Volume != 0 || op.Flags != 0 {
		return nil, nil, a, false, nil
	}
	p := &place{dir: d, name: op.Name}
	if !ns.leases.acquireForNames(ctx, d) {
		return nil, nil, a, false, nil
	}
	d.mu.Lock()
	known := d.xattr.values != nil
	d.mu.Unlock()
	if !known { // it may have a default access list
		if _, _, err := ns.leases.getXattrs(ctx, op.Parent); err != nil {
			return nil, nil, a, false, nil
		}
	}
	child := &inode{used: clock.Now(), pins: 1}
	done, err = ns.tryLocal(ctx, req, &op, []*place{p}, nil, child, func() (bool, error) {
		if d.xattr.values == nil || d.xattr.values[meta.DefaultList] != nil {
			return true, nil
		}
		if p.in != nil {
			return false, errs.E(errs.Exists, "create", op.Name, "file exists")
		}
		_, err := op.Made(&d.attr)
		if errs.Has(err, errs.TooLarge) {
			err = errs.TooManyLinks.Err()
		}
		return false, err
	}, func() {
		a, _ = op.Made(&d.attr) // now with its number and time
		if a.Ino = op.Ino; a.Mode&syscall.S_IFMT != syscall.S_IFLNK {
			a.Mode &^= op.Umask & 0o777
		}
		child.attr, child.names.alone = a, child.used
		child.hold.Made(d.hold.Epoch())
		child.open.run.notRunning, child.open.run.notWritten = true, true
		ns.inodes.written.add(op.Ino)
		child.content.extents.Set(nil)
		child.target, child.xattr.values = op.Target, noXattrs
		child.names.entries, child.names.complete = nil, child.isDir()
		child.parent, child.name = op.Parent, op.Name
		d.entriesChanged(op.Time, 1, child.subdirs())
		d.names.entries[op.Name] = dentry{op.Ino, a.Mode & syscall.S_IFMT}
		ns.kernel.countLookup(req, child)
		if open {
			child.open.count++
		}
	})
	return child, func() { ns.inodes.unpin(child) }, a, done, err
}

// removeLocal removes a name locally, if possible. A name that does not lead to the presumed inode is left to the leader.
func (ns *namespace) removeLocal(ctx context.Context, req vfs.Request, op meta.Op, judged *server.Judged, presumed *inode) (done bool, err error) {
	p := &place{dir: ns.inodes.get(op.Parent), name: op.Name}
	return ns.tryLocal(ctx, req, &op, []*place{p}, nil, nil, func() (bool, error) {
		switch dir := op.Kind == meta.OpRmdir; {
		case judged != nil && (p.in == nil || judged.Ino != p.in.ino):
			return false, errs.Stale.Err()
		case p.in == nil:
			return false, errs.NotFound.Err()
		case presumed != nil && presumed.ino != p.in.ino:
			return true, nil
		case dir && !p.in.isDir():
			return false, errs.NotDir.Err()
		case !dir && p.in.isDir():
			return false, errs.IsDir.Err()
		case p.in.attr.Volume != op.Volume || op.Volume != 0:
			return true, nil
		case dir && p.in.attr.Size > 0:
			return false, errs.NotEmpty.Err()
		}
		op.Ino = p.in.ino
		return false, nil
	}, func() {
		p.dir.entriesChanged(op.Time, -1, -p.in.subdirs())
		p.dir.lacks(op.Name)
		p.in.unnamed(op.Time)
	})
}

// renameLocal moves a name locally, if possible. A new name that does not lead to the presumed inode is left to the leader.
func (ns *namespace) renameLocal(ctx context.Context, req vfs.Request, op meta.Op, judged *server.Judged, presumed *inode) (done bool, err error) {
	if op.Flags&^meta.RenameNoReplace != 0 {
		return false, nil
	}
	from, to := &place{dir: ns.inodes.get(op.Parent), name: op.Name}, &place{dir: ns.inodes.get(op.ToParent), name: op.ToName}
	return ns.tryLocal(ctx, req, &op, []*place{from, to}, nil, nil, func() (bool, error) {
		in, old := from.in, to.in
		switch {
		case judged != nil && (in == nil || judged.Ino != in.ino || old == nil && judged.ToIno != 0 || old != nil && judged.ToIno != old.ino):
			return false, errs.Stale.Err()
		case in == nil:
			return false, errs.NotFound.Err()
		case presumed != nil && (old == nil || presumed.ino != old.ino):
			return true, nil
		case in == old || in.isDir() && from.dir != to.dir: // nothing to do; or it may lie below itself
			return true, nil
		case old != nil && op.Flags&meta.RenameNoReplace != 0:
			return false, errs.Exists.Err()
		case old == nil:
		case in.isDir() && !old.isDir():
			return false, errs.NotDir.Err()
		case !in.isDir() && old.isDir():
			return false, errs.IsDir.Err()
		case old.attr.Volume != 0:
			return true, nil
		case old.isDir() && old.attr.Size > 0:
			return false, errs.NotEmpty.Err()
		}
		if op.Ino, op.ToIno = in.ino, 0; old != nil {
			op.ToIno = old.ino
		}
		return false, nil
	}, func() {
		in, old := from.in, to.in
		from.dir.entriesChanged(op.Time, -1, 0)
		to.dir.entriesChanged(op.Time, 1, 0)
		if old != nil {
			to.dir.entriesChanged(op.Time, -1, -old.subdirs())
			old.unnamed(op.Time)
		}
		from.dir.moved(op.Name, to.dir, op.ToName, clock.Now())
		from.dir.lacks(op.Name)
		to.dir.names.entries[op.ToName] = dentry{in.ino, in.attr.Mode & syscall.S_IFMT}
		in.attr.Changed(op.Time)
		in.parent, in.name = op.ToParent, op.ToName
	})
}

// linkLocal adds a name locally, if possible, and counts a lookup.
func (ns *namespace) linkLocal(ctx context.Context, req vfs.Request, op meta.Op, in *inode) (a meta.Attr, done bool, err error) {
	p := &place{dir: ns.inodes.get(op.Parent), name: op.Name}
	done, err = ns.tryLocal(ctx, req, &op, []*place{p}, in, nil, func() (bool, error) {
		if p.in != nil {
			return false, errs.Exists.Err()
		}
		return in.isDir() || in.attr.Nlink == 0 || in.attr.Nlink >= meta.MaxLink, nil
	}, func() {
		p.dir.entriesChanged(op.Time, 1, 0)
		p.dir.names.entries[op.Name] = dentry{in.ino, in.attr.Mode & syscall.S_IFMT}
		in.attr.Changed(op.Time)
		in.attr.Nlink++
		ns.kernel.countLookup(req, in)
		a = in.attr
	})
	return a, done, err
}

// setDirLocal changes a directory's attributes locally, if possible.
func (ns *namespace) setDirLocal(ctx context.Context, req vfs.Request, op meta.Op, d *inode) (a meta.Attr, done bool, err error) {
	done, err = ns.tryLocal(ctx, req, &op, nil, d, nil, func() (bool, error) { return false, nil }, func() {
		a := &d.attr
		a.Changed(op.Time)
		if op.Mask&meta.SetMode != 0 {
			a.Mode = a.Mode&syscall.S_IFMT | op.Mode&0o7777
		}
		if op.Mask&meta.SetUid != 0 {
			a.Uid = op.Uid
		}
		if op.Mask&meta.SetGid != 0 {
			a.Gid = op.Gid
		}
		if op.Mask&meta.SetAtime != 0 {
			a.Atime = op.Atime
		}
		if op.Mask&meta.SetMtime != 0 {
			a.Mtime = op.Mtime
		}
	})
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.attr, done, err
}
