package fusefs

import (
	"context"
	"crypto/rand"
	"fmt"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A ghost is an inode that only a replaying thread finds. The kernel must revalidate its names, so no program reaches it.
const (
	firstGhost ids.Inode = 1<<63 | 1<<62
	ghostFile            = firstGhost     // stands for every file that is not a directory
	hiddenNode           = firstGhost + 1 // Replayer.hidden
	// replayHandle is the handle of every file that a replay opens. A RELEASE names no thread.
	replayHandle = 1<<64 - 2
	// nameBuckets is the number of counters in replays.bound.
	nameBuckets = 1 << 18
	// detainFor bounds how long a program waits for an inode that a replay is using.
	detainFor = time.Second
)

// Request codes that only a replay needs.
const (
	opSetattr     = 4
	opMknod       = 8
	opMkdir       = 9
	opRmdir       = 11
	opRename      = 12
	opOpen        = 14
	opRemovexattr = 24
	opOpendir     = 27
	opRename2     = 45
	opStatx       = 52
)

// isGhost excludes the highest number, which silencePoll uses.
func isGhost(node ids.Inode) bool { return node >= firstGhost && node != meta.NoInode }

// replays is the state that a mount's replaying threads share with its requests.
type replays struct {
	hiddenName string // in the root; also begins all temporary names
	seed       maphash.Seed
	last       atomic.Uint64 // numbers ghosts and names
	// bound counts, by a hash of the name, the replies that may have given the kernel an entry for a real inode.
	bound *[nameBuckets]atomic.Uint32

	active  atomic.Int32
	scripts sync.Map // thread to *script

	detaining sync.Mutex
	detained  atomic.Pointer[detention]

	lending atomic.Bool // lent has been used
	mu      sync.Mutex
	lent    map[ids.Inode]uint64 // lookups that the kernel has counted, but the Tree has not
	execs   map[ids.Inode]int    // files that execve has open
}

type detention struct {
	node ids.Inode
	over chan struct{}
}

func (x *replays) init() {
	x.hiddenName, x.seed, x.lent, x.bound = ".unum-"+rand.Text(), maphash.MakeSeed(), map[ids.Inode]uint64{}, new([nameBuckets]atomic.Uint32)
	x.execs = map[ids.Inode]int{}
	x.last.Store(uint64(clock.Now())) // beyond the ghosts of earlier processes
}

func (x *replays) newName() string { return fmt.Sprint(x.hiddenName, "-", x.last.Add(1)) }

func (x *replays) ghost(isDir bool) ids.Inode {
	if isDir { // a directory can have only one name
		return firstGhost | ids.Inode(x.last.Add(1))
	}
	return ghostFile
}

func (x *replays) count(dir ids.Inode, name string) *atomic.Uint32 {
	return &x.bound[(maphash.String(x.seed, name)+uint64(dir))%nameBuckets]
}

// enter has a script answer the calling thread, until the function that it returns is called.
func (x *replays) enter(s *script) (leave func()) {
	tid := uint32(unix.Gettid())
	x.scripts.Store(tid, s)
	x.active.Add(1)
	return func() {
		x.active.Add(-1)
		x.scripts.Delete(tid)
	}
}

// executing adds n to the number of handles that execve has of a file, and reports whether there are any.
func (x *replays) executing(node ids.Inode, n int) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.execs[node] += n; x.execs[node] <= 0 { // an earlier process may have opened it
		delete(x.execs, node)
	}
	return x.execs[node] > 0
}

// detain delays the lookups and executions of an inode, which the kernel would fail while a replay is using it.
func (x *replays) detain(node ids.Inode) (release func()) {
	x.detaining.Lock()
	d := &detention{node, make(chan struct{})}
	x.detained.Store(d)
	return func() {
		x.detained.Store(nil)
		close(d.over)
		x.detaining.Unlock()
	}
}

// bind precedes each reply that makes a name lead to a real inode.
func (w *worker) bind(dir ids.Inode, name string, node ids.Inode) {
	x := &w.m.replays
	if n := x.count(dir, name); n.Add(1) == 0 {
		n.Add(1) // 0 means never
	}
	w.awaitReplay(node)
}

func (w *worker) awaitReplay(node ids.Inode) {
	if d := w.m.replays.detained.Load(); d != nil && d.node == node {
		w.req.Waits()
		select {
		case <-d.over:
		case <-time.After(detainFor):
		}
	}
}

// repay returns how many of the lookups that the kernel forgets are the Tree's.
func (x *replays) repay(node ids.Inode, n uint64) uint64 {
	if isGhost(node) {
		return 0
	}
	if !x.lending.Load() {
		return n
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	own := min(n, x.lent[node])
	if x.lent[node] -= own; x.lent[node] == 0 {
		delete(x.lent, node)
	}
	return n - own
}

// binding is a script's answer for one name.
type binding struct {
	dir  ids.Inode
	name string
	node ids.Inode // 0: there is no such name
	// A guarded answer holds only while replays.count is still seen. The kernel has locked the directory when it asks
	// for a change, so no program can get at the name between that check and the change.
	guarded bool
	seen    uint32
}

// script says how a replaying thread is answered. None of its requests changes the Tree. While nothing is being played,
// the thread sees the real names.
type script struct {
	mu      sync.Mutex
	playing bool
	names   []binding
	modes   map[ids.Inode]uint32 // of the real inodes that the thread holds
}

func (s *script) play(names ...binding) (end func()) {
	set := func(playing bool, names []binding) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.playing, s.names = playing, names
	}
	set(true, names)
	return func() { set(false, nil) }
}

func (s *script) describe(node ids.Inode, mode uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.modes[node] = mode
}

func (s *script) knows(node ids.Inode) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.modes[node] != 0
}

func (s *script) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.modes)
}

// handleReplay answers the requests of replaying threads, and all that concern ghosts. It is like handleFrequent.
func (w *worker) handleReplay(in, out []byte) (n int, handled bool) {
	h, rest := overlay[fuse.InHeader](in)
	x, st := &w.m.replays, fuse.OK
	var s any
	if x.active.Load() > 0 {
		s, _ = x.scripts.Load(h.Pid)
	}
	switch q, _ := overlay[fuse.ReleaseIn](in); {
	case h.Opcode == opForget || h.Opcode == opBatchForget:
		return 0, false
	case writtenBack(h.Opcode, in): // it may name the thread that has started it, but the data is a program's
		return 0, false
	case (h.Opcode == opRelease || h.Opcode == opReleasedir) && q != nil && q.Fh == replayHandle:
	case s != nil:
		if st, handled = w.followScript(s.(*script), h, rest, out, &n); !handled {
			return 0, false
		}
	case isGhost(ids.Inode(h.NodeId)):
		st = fuse.Status(syscall.ESTALE)
	case h.Opcode == opRelease && q != nil && q.Flags&vfs.OpenExec != 0:
		x.executing(inode(h.NodeId), -1)
		return 0, false
	default:
		return 0, false
	}
	return finishReply(out, h, n, st), true
}

func (w *worker) followScript(s *script, h *fuse.InHeader, body, out []byte, n *int) (_ fuse.Status, handled bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	x, node := &w.m.replays, inode(h.NodeId)
	name, _ := terminated(body)
	// The kernel must not learn here that a directory has no links, or it would end the watches on it before their
	// last events.
	if h.Opcode == opLookup && name == ".." {
		s.modes[node] = syscall.S_IFDIR
		if gone, _ := w.m.isGone(w.req, node); gone {
			return fuse.ENOENT, true
		}
	}
	switch {
	case h.Opcode == opLookup && node == ids.RootInode && name == x.hiddenName:
		w.invent(s, hiddenNode, replyBody[fuse.EntryOut](out, n))
		return fuse.OK, true
	case h.Opcode == opLookup && name == ".": // the kernel does not have the inode of a handle
		return fuse.ENOENT, true
	case !s.playing && !isGhost(node) && (h.Opcode != opGetattr || s.modes[node] == 0):
		switch h.Opcode {
		case opLookup, opGetattr, opStatx, opGetxattr, opOpendir, opReaddir, opReaddirplus:
			return 0, false
		}
		return fuse.EPERM, true
	}
	for _, b := range s.names {
		if b.guarded && x.count(b.dir, b.name).Load() != b.seen {
			return fuse.Status(syscall.ENOMEM), true // after any other error, the kernel drops the entry that it revalidates
		}
	}
	switch h.Opcode {
	case opLookup:
		for _, b := range s.names {
			if b.dir == node && b.name == name && b.node == 0 {
				return fuse.ENOENT, true
			} else if b.dir == node && b.name == name {
				w.invent(s, b.node, replyBody[fuse.EntryOut](out, n))
				return fuse.OK, true
			}
		}
		return fuse.Status(syscall.ENOMEM), true
	case opMknod, opMkdir:
		w.invent(s, x.ghost(h.Opcode == opMkdir), replyBody[fuse.EntryOut](out, n))
	case opGetattr:
		if !isGhost(node) && s.modes[node] == 0 {
			return 0, false
		}
		w.pretend(s, node, &replyBody[fuse.AttrOut](out, n).Attr)
	case opSetattr:
		if isGhost(node) {
			w.pretend(s, node, &replyBody[fuse.AttrOut](out, n).Attr)
			break
		}
		ctx, cancel := context.WithTimeout(w.req, lockedLimit)
		defer cancel()
		e, err := w.m.cfg.Tree.GetAttr(ctx, w.req.forTree(), node) // the kernel adopts this reply in any case
		w.reply.note(note{op: vfs.OpOther, ino: node})
		e.Attr.Nlink = max(e.Attr.Nlink, 1) // 0 would end the watches before their last events
		fillAttr(&replyBody[fuse.AttrOut](out, n).Attr, &e.Attr)
		return w.status(err), true
	case opGetxattr:
		return fuse.EACCES, true // the kernel does not cache this in place of an ACL, and lets root pass
	case opOpen:
		*replyBody[fuse.OpenOut](out, n) = fuse.OpenOut{Fh: replayHandle, OpenFlags: fuse.FOPEN_DIRECT_IO | fuse.FOPEN_KEEP_CACHE | fuse.FOPEN_NOFLUSH}
	case opOpendir:
		*replyBody[fuse.OpenOut](out, n) = fuse.OpenOut{Fh: replayHandle, OpenFlags: fuse.FOPEN_KEEP_CACHE}
	case opUnlink, opRmdir, opRename, opRename2, opRemovexattr, opFlush:
	default:
		return fuse.EPERM, true
	}
	return fuse.OK, true
}

// invent answers with an entry that is not cached.
func (w *worker) invent(s *script, node ids.Inode, out *fuse.EntryOut) {
	out.NodeId = uint64(node)
	if w.pretend(s, node, &out.Attr); !isGhost(node) {
		x := &w.m.replays
		x.lending.Store(true)
		x.mu.Lock()
		defer x.mu.Unlock()
		x.lent[node]++
	}
}

// pretend answers with attributes that need no lease. Those of a real inode have only its type, and the kernel discards
// them, because the inode was invalidated after the request.
func (w *worker) pretend(s *script, node ids.Inode, out *fuse.Attr) {
	a := meta.Attr{Ino: node, Mode: syscall.S_IFDIR | 0o700, Nlink: 1}
	if node == ghostFile {
		a.Mode = syscall.S_IFREG | 0o600
	} else if !isGhost(node) {
		a.Mode = s.modes[node]
		_, _ = w.m.InvalidateInode(node, -1, 0) // fails only if the connection has ended
	}
	fillAttr(out, &a)
}
