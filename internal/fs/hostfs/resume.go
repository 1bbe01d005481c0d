package hostfs

import (
	"context"
	"encoding/binary"
	"math"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A view outlives its daemon as the tree's mount does. The next one needs to know what the kernel's numbers stand for:
// the mount's memory has a log of inodes, and a slot for each handle and each owner of locks. The other node has closed
// all by then; files are opened again as they are used.

// Kinds of slots.
const (
	slotFile   = fusefs.SlotOthers + iota // handle, inode, flags, mtime
	slotLocker                            // inode, owner, whether of flock, the handle through which he has locked
)

// logSlack is by how much the log may grow beyond twice what it had when it was last written anew, in bytes.
const logSlack = 4 << 20

// memo is an entry of the log. The first says whose view it is, the others what an inode is by now.
type memo struct {
	Node   ids.Node `cbor:"1,keyasint,omitempty"`
	Person *Person  `cbor:"2,keyasint,omitempty"`
	Boot   uint64   `cbor:"8,keyasint,omitempty"` // of a strict view

	Ino     ids.Inode `cbor:"3,keyasint,omitempty"`
	Is      identity  `cbor:"4,keyasint,omitzero"`
	Parent  ids.Inode `cbor:"5,keyasint,omitempty"` // 0: the root
	Name    string    `cbor:"6,keyasint,omitempty"`
	Retired bool      `cbor:"7,keyasint,omitempty"`
}

// diary is the log of a view. Tree.mu guards it.
type diary struct {
	log   *fusefs.Log
	first memo
	most  int64 // bytes, beyond which it is written anew
}

func (d *diary) add(m memo) {
	entry := wire.MustMarshal(m)
	b, _, done := d.log.Add(4 + len(entry))
	if b != nil {
		binary.NativeEndian.PutUint32(b, uint32(len(entry))) // the log rounds its length up
		copy(b[4:], entry)
	}
	done()
}

// remember notes an inode that is new, or has another name. The caller holds t.mu.
func (t *Tree) remember(in *inode) {
	if t.view == nil {
		return
	}
	d := &t.view.diary
	if d.add(in.memo()); d.log.Size() <= d.most {
		return
	}
	cut := d.log.Cut()
	d.add(d.first)
	for _, in := range t.inodes {
		d.add(in.memo())
	}
	d.log.Drop(cut)()
	d.most = 2*d.log.Size() + logSlack
}

func (in *inode) memo() memo {
	m := memo{Ino: in.ino, Is: in.is, Name: in.name, Retired: in.retired}
	if in.parent != nil {
		m.Parent = in.parent.ino
	}
	return m
}

// inheritView returns the view that an earlier daemon has left in memory, and all that the kernel may have cached of it.
func inheritView(disks *Tree, memory *fusefs.Memory) (v *view, o outdated, err error) {
	o = outdated{map[ids.Inode]bool{ids.RootInode: true}, map[dirName]bool{}}
	log, last := memory.Log(0), map[ids.Inode]memo{}
	for _, b := range log.Entries() {
		var m memo
		if len(b) < 4 || wire.Unmarshal(b[4:min(4+int(binary.NativeEndian.Uint32(b)), len(b))], &m) != nil {
			return nil, o, errs.E(errs.Corrupt, "", "", "the saved inode log is damaged")
		}
		if m.Person == nil {
			last[m.Ino], o.names[dirName{max(m.Parent, ids.RootInode), m.Name}] = m, true
		} else if v == nil {
			if v = newView(disks, m.Node, *m.Person, memory, log); m.Boot != 0 {
				v.makeStrict(m.Boot)
			}
		}
	}
	if v == nil {
		return nil, o, errs.E(errs.Corrupt, "", "", "the saved inode log does not name its owner")
	}
	const unknown = math.MaxInt32 // of counts: it stays as long as the view
	for ino, m := range last {
		in := &inode{ino: ino, there: there{v.node, m.Is}, name: m.Name, lookups: unknown, retired: m.Retired}
		if v.inodes[ino], o.inodes[ino] = in, !in.retired; !in.retired {
			v.found[in.there] = in
		}
	}
	for ino, m := range last {
		v.inodes[ino].parent = v.inodes[m.Parent]
	}
	for s := range memory.Slots() {
		switch w := func(i int) uint64 { return s[i].Load() }; w(0) {
		case slotFile:
			f := &file{ino: ids.Inode(w(2)), flags: uint32(w(3)), users: 1, runs: w(3)&vfs.OpenExec != 0, mtime: int64(w(4)), slot: s}
			if f.flags&(unix.O_ACCMODE|unix.O_TRUNC) == unix.O_RDONLY {
				f.users = unknown
			}
			v.files[w(1)], v.handles[w(1)] = f, &handle{node: v.node}
			if v.opened(f.ino, w(1)); f.runs {
				o.inodes[f.ino] = false // see rewatch
			}
		case slotLocker: // his locks are gone: the file is stale until he has closed it
			v.locks.put(ids.Inode(w(1)), lockKey{w(2), w(3) != 0}, locker{v.hold(&handle{node: v.node}), w(4), s})
		}
	}
	if v.boot != 0 && v.locks.any() {
		v.loss.record(errLocksLost)
	} else if v.boot != 0 && memory.FailedCalls() {
		v.loss.record(errUnknown)
	}
	return v, o, nil
}

// ReadDir lists a directory, also by a handle of an earlier daemon's.
func (v *view) ReadDir(ctx context.Context, req vfs.Request, ino ids.Inode, fh, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	v.Tree.mu.Lock()
	if v.handles[fh] == nil {
		v.handles[fh] = &handle{node: v.node}
	}
	v.Tree.mu.Unlock()
	return v.Tree.ReadDir(ctx, req, ino, fh, cookie, plus, emit)
}
