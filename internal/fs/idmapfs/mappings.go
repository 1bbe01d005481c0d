package idmapfs

import (
	"context"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// machine is the border between the kernel and the tree.
type machine struct{ l *Ledger }

// Local returns a tree of tree numbers as this machine's kernel is to see it.
func (l *Ledger) Local(below vfs.Tree) *Tree { return &Tree{below, machine{l}} }

func (m machine) ways(ids.Inode) (in, out idmap.Way) {
	s := m.l.now.Load()
	return s.Own.ToTree, s.Own.ToLocal
}

func (m machine) admit(ctx context.Context, _ ids.Inode, req vfs.Request, acts bool) error {
	if req.Uid == 0 && req.Gid == 0 {
		return nil
	}
	s, err := m.l.settled(ctx, acts, func(s *ledgerState) bool { return among(s.doubt, req) })
	if err != nil {
		return refusal(ctx, err)
	}
	var wait time.Duration
	for _, h := range s.holds {
		if left := h.until.Sub(clock.Now()); left > wait && req.Uid != 0 && among(h.Set, req) {
			wait = left
		}
	}
	if wait == 0 {
		return nil
	}
	if !clock.Sleep(ctx, wait) {
		return errs.Interrupted.Err()
	}
	return syscall.ESTALE
}

func (m machine) names(ctx context.Context, named func(idmap.Set) bool) error {
	_, err := m.l.settled(ctx, true, func(s *ledgerState) bool { return named(s.doubt) })
	return refusal(ctx, err)
}

func (machine) found(_, _ ids.Inode)     {}
func (machine) forget(ids.Inode, uint64) {}

// fixed is a border whose translation never changes.
type fixed struct{ m idmap.Map }

// Fixed returns a tree of cluster IDs with the local IDs of m.
func Fixed(below vfs.Tree, m idmap.Map) *Tree { return &Tree{below, &fixed{m}} }

func (f *fixed) ways(ids.Inode) (in, out idmap.Way)                      { return f.m.ToTree, f.m.ToLocal }
func (*fixed) admit(context.Context, ids.Inode, vfs.Request, bool) error { return nil }
func (*fixed) names(context.Context, func(idmap.Set) bool) error         { return nil }
func (*fixed) found(_, _ ids.Inode)                                      {}
func (*fixed) forget(ids.Inode, uint64)                                  {}

// refusal is what a program gets whose numbers have stayed in doubt.
func refusal(ctx context.Context, err error) error {
	switch {
	case !errs.Has(err, errs.Unavailable):
		return err
	case ctx.Err() != nil:
		return errs.Interrupted.Err()
	}
	return syscall.EACCES
}

// among reports whether a caller has one of the numbers, or may have: the kernel does not say his further groups.
func among(s idmap.Set, c vfs.Request) bool {
	if s.Has(idmap.IDs{UID: c.Uid, GID: c.Gid}) {
		return true
	}
	if len(s[idmap.Group]) == 0 {
		return false
	}
	status := procinfo.StatusOf(int(c.Pid))
	return status == "" || slices.ContainsFunc(status.Groups(), func(g uint32) bool { return s[idmap.Group][g] })
}

// disks is the border between the tree and the nodes' own disks, each of which has its node's numbers.
type disks struct {
	l     *Ledger
	first ids.Inode
	whole func(context.Context, ids.Node) (uint64, error)

	mu     sync.Mutex
	inodes map[ids.Inode]onDisk // that the kernel knows, but for the roots
}

type onDisk struct {
	node    ids.Node
	lookups uint64
}

// Disks returns the nodes' disks with tree numbers. The root of node n's is the inode first + n. whole is
// Ledger.Whole on another node.
func (l *Ledger) Disks(below vfs.Tree, first ids.Inode, whole func(context.Context, ids.Node) (uint64, error)) *Tree {
	return &Tree{below, &disks{l: l, first: first, whole: whole, inodes: map[ids.Inode]onDisk{}}}
}

// node returns on whose disk an inode is. Of one that is stale it is no node.
func (d *disks) node(ino ids.Inode) ids.Node {
	d.mu.Lock()
	defer d.mu.Unlock()
	if in, ok := d.inodes[ino]; ok {
		return in.node
	}
	return ids.Node(ino - d.first)
}

func (d *disks) ways(ino ids.Inode) (in, out idmap.Way) {
	m := d.l.Roll().Of(d.node(ino))
	return m.ToLocal, m.ToTree
}

// admit has the table know all accounts of the disk's node, before a user is judged by its owners.
func (d *disks) admit(ctx context.Context, ino ids.Inode, req vfs.Request, acts bool) error {
	if req.Uid == 0 || acts { // he has been judged
		return nil
	}
	v, err := d.whole(ctx, d.node(ino))
	if err == nil && d.l.Roll().Version < v {
		_, err = d.l.Fresh(ctx)
	}
	return err
}

func (*disks) names(context.Context, func(idmap.Set) bool) error { return nil }

func (d *disks) found(dir, ino ids.Inode) {
	n := d.node(dir)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.inodes[ino] = onDisk{n, d.inodes[ino].lookups + 1}
}

func (d *disks) forget(ino ids.Inode, n uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if in := d.inodes[ino]; in.lookups > n {
		d.inodes[ino] = onDisk{in.node, in.lookups - n}
	} else {
		delete(d.inodes, ino)
	}
}
