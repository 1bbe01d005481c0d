package hostfs

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// askAgain is the pause before a node is asked again that has not answered: its daemon may be starting.
const askAgain = 100 * time.Millisecond

// view is one node's disk as one person finds it there. It is a Tree with one root, which
// caches (cache.go), keeps files open (files.go), has locks (locks.go) and outlives its daemon (resume.go).
type view struct {
	*Tree
	node   ids.Node
	as     idmap.IDs
	owners owners
	kernel kernel
	memory *fusefs.Memory
	diary  diary
	loss   loss
	ended  chan struct{} // closed after the loss, when requests stop waiting for the node

	boot     uint64 // of its node, if it is strict (strict.go); else 0
	presence uint64 // if it is strict, the handle by which its node knows of it
	changing gate   // if it is strict (handover.go)

	answered atomic.Bool // since guard has looked
	down     atomic.Bool // the last question had no answer

	overwrites atomic.Uint64 // see View.Overwrites

	sequencer *sequencer
	session   atomic.Uint64              // of the last answer
	space     atomic.Pointer[vfs.StatFS] // the root's last

	locks     locks
	applying  chan struct{} // a lock, held from when changes are known until the kernel is rid of the inodes that they outdate
	naming    chan struct{} // the same for names; never taken while applying is held
	reopening chan struct{} // a lock, held while a lost handle is opened again

	mu      sync.Mutex // guards what follows
	now     moment     // all changes before it are known
	known   map[ids.Inode]*known
	watches map[int32][]ids.Inode   // a file that is mounted twice has two numbers
	files   map[uint64]*file        // by handle
	sums    map[ids.Inode]blockSums // of the files that a program may have mapped for writing
	spare   int                     // of them that no program has open
	stale   map[dirName]bool        // names that the kernel has yet to forget
}

// kernel is fusefs.Mount.
type kernel interface {
	InvalidateInode(ino ids.Inode, off, length int64) (known bool, err error)
	ExpireName(dir ids.Inode, name string) error
	ExpiresNames() bool
	ExpiresAbsences() bool
	MapsDirect() bool
	StalePages() bool
}

// newView returns a view that asks as the same guest as disks.
func newView(disks *Tree, node ids.Node, p Person, memory *fusefs.Memory, log *fusefs.Log) *view {
	cfg := disks.cfg
	cfg.First = ids.RootInode - ids.Inode(node)
	v := &view{Tree: newTree(cfg, disks.guest, disks.places, disks.readers), sequencer: &disks.changes, node: node, as: p.There, owners: p.owners(), loss: loss{done: make(chan struct{})}, ended: make(chan struct{}),
		applying: make(chan struct{}, 1), naming: make(chan struct{}, 1), reopening: make(chan struct{}, 1), stale: map[dirName]bool{},
		known: map[ids.Inode]*known{}, watches: map[int32][]ids.Inode{}, files: map[uint64]*file{}, sums: map[ids.Inode]blockSums{}}
	v.memory, v.diary = memory, diary{log: log, first: memo{Node: node, Person: &p}, most: 2*log.Size() + logSlack}
	v.Tree.view, v.locks.of = v, map[ids.Inode]map[lockKey]locker{}
	return v
}

// ask is Tree.ask of a view. It waits for an outage or a restart of the other node's daemon.
func (v *view) ask(ctx context.Context, q request, data []byte) (a answer, out []byte, err error) {
	if q.As == nil {
		q.As = &v.as
	}
	if caller, ok := ctx.Value(vfs.OriginKey{}).(vfs.Origin); ok && v.boot != 0 {
		caller.Killable() // a local disk never reports EINTR
	}
	if q.Set != nil {
		set := *q.Set
		set.Uid, set.Gid = v.owners.users.toThere(set.Uid), v.owners.groups.toThere(set.Gid)
		q.Set = &set
	}
	if a, out, err = v.deliver(ctx, q, data); err == syscall.ESTALE && q.onHandle() {
		a, out, err = v.deliverReopening(ctx, q, data)
	}
	if fault := networkFault(ctx, &q, &a, err); fault != nil {
		v.failIfStrict(ctx, fault)
	}
	v.owners.show(&a.Attr)
	return a, out, err
}

// deliverReopening is deliver for a request whose handle the other node has lost. Such requests take turns, and each
// first tries the handle again: a second reopen would close the file under the request that follows the first.
func (v *view) deliverReopening(ctx context.Context, q request, data []byte) (a answer, out []byte, err error) {
	select {
	case v.reopening <- struct{}{}:
		defer func() { <-v.reopening }()
	case <-ctx.Done():
		return a, nil, ctx.Err()
	}
	if a, out, err = v.deliver(ctx, q, data); err == syscall.ESTALE && v.reopen(ctx, q.Handle) {
		return v.deliver(ctx, q, data)
	}
	return a, out, err
}

// deliver sends a request until it is answered, if that is safe.
func (v *view) deliver(ctx context.Context, q request, data []byte) (a answer, out []byte, err error) {
	patience, began := v.cfg.Patience(), clock.Awake()
	strict := v.boot != 0 // it waits for a slow disk as a local program does, while guard hears from the node
	if (strict || patience > 0) && q.changes() {
		q.Seq = v.sequencer.take()
		defer v.sequencer.put(q.Seq)
	}
	for {
		if err = syscall.EHOSTDOWN; q.repeatable() || q.Seq.Resent != 0 || v.reachable(ctx) { // else it is not sent in vain
			session := v.session.Load()
			if a, out, err = v.try(ctx, q, data); q.Seq.Number != 0 && !a.Paused {
				q.Seq.Resent = cmp.Or(q.Seq.Resent, session)
			}
			unanswered := err == syscall.EHOSTDOWN && a.Session == 0 || slow(err) && (strict || clock.Awake().Sub(began) < patience)
			if !unanswered || !q.repeatable() && q.Seq.Resent == 0 && !a.Paused {
				return a, out, err
			}
		}
		select {
		case <-time.After(askAgain):
		case <-v.ended:
			return a, nil, err
		case <-ctx.Done():
			if q.Seq.Resent != 0 && !q.repeatable() && q.Op != opLock { // after EINTR the program would repeat it
				return a, nil, err
			}
			return a, nil, ctx.Err()
		}
	}
}

// reachable reports whether a change that cannot be repeated is likely to be answered. To be sent again, it needs a
// session, which a view that has just been taken over lacks.
func (v *view) reachable(ctx context.Context) bool {
	if v.boot != 0 && v.session.Load() == 0 {
		if a, _, _ := v.try(ctx, request{Op: opStatFS, At: place{Path: top}, As: &v.as}, nil); a.Session == 0 {
			return false
		}
	}
	return !v.down.Load() && !v.cfg.Down(v.node)
}

// try asks once, and notes whether the node is there.
func (v *view) try(ctx context.Context, q request, data []byte) (a answer, out []byte, err error) {
	q.Boot = v.boot
	a, out, err = v.call(ctx, v.node, q, data)
	if a.Session != 0 {
		v.checkAnswer(&a, v.session.Swap(a.Session))
	}
	if _, said := err.(syscall.Errno); said || err == nil {
		if v.down.Store(err == syscall.EHOSTDOWN); err != syscall.EHOSTDOWN || a.Paused {
			v.answered.Store(true)
		}
	}
	return a, out, err
}

// guard returns an error when the node has been silent for too long, nil when ctx ends. It waits for nothing in the kernel,
// as follow does, and counts looks: a pause of this process is no silence.
func (v *view) guard(ctx context.Context) error {
	const look = time.Second
	tick := time.NewTicker(look)
	defer tick.Stop()
	for silent := time.Duration(0); silent < max(giveUpAfter, v.cfg.Patience()); {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
		v.closeSpare(spareFor)
		if silent += look; v.answered.Swap(false) {
			silent = 0
		} else if silent > changesWait {
			go v.try(ctx, request{Op: opChanges}, nil)
		}
	}
	return errs.E(errs.Unavailable, "", "", "which became unresponsive for %v", max(giveUpAfter, v.cfg.Patience()))
}

// creator returns as whom something is made. Only root's processes can be somebody else: what they make is that one's.
func (v *view) creator(c vfs.Request) *idmap.IDs {
	if v.as.UID != 0 || c.Uid == 0 {
		return &v.as
	}
	who := &idmap.IDs{UID: v.owners.users.toThere(c.Uid), GID: v.owners.groups.toThere(c.Gid)}
	for _, g := range procinfo.StatusOf(int(c.Pid)).Groups() {
		who.Groups = append(who.Groups, v.owners.groups.toThere(g))
	}
	return who
}

// Lookup resolves one name.
func (v *view) Lookup(ctx context.Context, _ vfs.Request, dir ids.Inode, name string) (vfs.Entry, error) {
	if name == "." || name == ".." {
		return vfs.Entry{}, errs.Stale.Err()
	}
	if v.absent(dir, name) {
		return vfs.Entry{Named: v.promiseName(false)}, errs.NotFound.Err()
	}
	a, _, err := v.do(ctx, dir, request{Op: opLookup, Name: name}, nil)
	if err == syscall.ENOENT {
		return vfs.Entry{Named: v.heardName(dir, name, &a, false)}, errs.NotFound.Err()
	}
	if err != nil {
		return vfs.Entry{}, err
	}
	e := v.named(dir, v.node, name, &a)
	e.Until, e.Named = v.heard(e.Attr.Ino, &a), v.heardName(dir, name, &a, true)
	return e, nil
}

// GetAttr returns attributes.
func (v *view) GetAttr(ctx context.Context, _ vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	a, _, err := v.do(ctx, ino, request{Op: opStat}, nil)
	if err != nil {
		return vfs.Entry{}, err
	}
	e := v.entry(ino, &a)
	e.Until = v.heard(ino, &a)
	return e, nil
}

// Forget counts the kernel's lookups down.
func (v *view) Forget(ino ids.Inode, n uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.forget(ino, n) {
		v.unknow(ino)
	}
}

// Readlink returns a symbolic link's target. The kernel does not keep that.
func (v *view) Readlink(ctx context.Context, req vfs.Request, ino ids.Inode) (string, error) {
	v.mu.Lock()
	k, target := v.known[ino], ""
	if k != nil {
		target = k.target
	}
	v.mu.Unlock()
	if target != "" {
		return target, nil
	}
	target, err := v.Tree.Readlink(ctx, req, ino)
	if k != nil { // which is given up whole if the link changes
		v.mu.Lock()
		k.target = target
		v.mu.Unlock()
	}
	return target, err
}

// OpenDir opens a directory. The kernel keeps the listing of one that is watched.
func (v *view) OpenDir(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32) (vfs.Opened, error) {
	o, err := v.Tree.OpenDir(ctx, req, ino, flags)
	v.mu.Lock()
	defer v.mu.Unlock()
	if k := v.known[ino]; k != nil {
		o.Listing, o.KeepCache, k.cached = true, k.cached, true
	}
	return o, err
}

// GetXattr returns one extended attribute. No program of a view gives rights, and the kernel asks at each write.
func (v *view) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	if name == capabilities {
		return nil, errs.NoData.Err()
	}
	value, err := v.Tree.GetXattr(ctx, req, ino, name)
	if meta.IsList(name) {
		value = meta.ListRenumbered(value, v.owners.users.toHere, v.owners.groups.toHere)
	}
	return value, err
}

// SetXattr sets an extended attribute.
func (v *view) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	if meta.IsList(name) {
		value = meta.ListRenumbered(value, v.owners.users.toThere, v.owners.groups.toThere)
	}
	return v.Tree.SetXattr(ctx, req, ino, name, value, flags)
}

// StatFS tells of the file system that has an inode there.
func (v *view) StatFS(ctx context.Context, _ vfs.Request, ino ids.Inode) (vfs.StatFS, error) {
	if last := v.space.Load(); ino == ids.RootInode && v.down.Load() { // df lists the mount, and must not wait
		return *cmp.Or(last, &vfs.StatFS{}), nil
	}
	a, _, err := v.do(ctx, ino, request{Op: opStatFS}, nil)
	if ino == ids.RootInode && a.Space != nil {
		v.space.Store(a.Space)
	}
	if err != nil || a.Space == nil {
		return vfs.StatFS{}, err
	}
	return *a.Space, nil
}

func statFS(fd int) (*vfs.StatFS, error) {
	var st unix.Statfs_t
	err := unix.Fstatfs(fd, &st)
	return &vfs.StatFS{Blocks: st.Blocks, Free: st.Bfree, Avail: st.Bavail, Files: st.Files, FilesFree: st.Ffree, BlockSize: uint32(st.Frsize), NameLen: meta.MaxName}, err
}
