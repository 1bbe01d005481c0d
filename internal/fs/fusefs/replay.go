package fusefs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// FUSE cannot raise inotify events, so a thread of the daemon repeats the system call of each change, and the mount
// answers that thread from a script (replay_script.go). See docs/internals/watching.md.

const (
	// replayTries is how often a call is repeated while programs keep looking up its names.
	replayTries = 4
	// replayLimit bounds a question to the Tree.
	replayLimit = 10 * time.Second
	// lockedLimit bounds one while the kernel holds a lock for the replay.
	lockedLimit = 200 * time.Millisecond
	// maxReplayedLinks bounds the removals that bring the kernel's link count of a deleted file to zero.
	maxReplayedLinks = 16
)

// errOccupied says that programs may be using what the kernel has under a name.
var errOccupied = errors.New("the name is in use")

// Event is a change whose inodes are node IDs. Directories that are 0 get no event.
type Event struct {
	change.Event
	Watched bool      // a watch on Ino is known
	Target  ids.Inode // ToDir, even if nobody watches it
}

// Replayer raises events in the kernel. It belongs to the goroutine that has called Mount.Replay.
type Replayer struct {
	m      *Mount
	ctx    context.Context
	files  Files
	root   int
	hidden held // a directory that nobody can watch
	script script
	opened []int // closed after each event
	failed error // of the Tree
}

// held is an inode with an O_PATH descriptor.
type held struct {
	node ids.Inode
	fd   int
	mode uint32
}

func (h held) path() string { return fmt.Sprint("/proc/self/fd/", h.fd) }
func (h held) isDir() bool  { return h.mode&unix.S_IFMT == unix.S_IFDIR }

// Files is what a Replayer must know of the Tree's files.
type Files struct {
	// Inode returns the same number for all node IDs of a file.
	Inode func(node ids.Inode) ids.Inode
	// IsOpen reports whether the Tree has a handle of a file, even one that an earlier process has opened.
	IsOpen func(node ids.Inode) bool
}

// Replay calls f with a Replayer.
func (m *Mount) Replay(ctx context.Context, files Files, f func(*Replayer) error) (err error) {
	defer m.asOwn()()
	r := &Replayer{m: m, ctx: ctx, files: files, script: script{modes: map[ids.Inode]uint32{}}}
	defer m.replays.enter(&r.script)()
	if r.root, err = m.openRoot(); err != nil {
		return errs.Wrap(err, "raise events", m.cfg.Dir)
	}
	defer unix.Close(r.root)
	r.hidden = held{node: hiddenNode, mode: unix.S_IFDIR}
	// This also proves that the script answers the thread. Otherwise its calls would change files.
	if r.hidden.fd, err = unix.Openat(r.root, m.replays.hiddenName, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err != nil {
		return errs.Wrap(err, "raise events", m.cfg.Dir)
	}
	defer unix.Close(r.hidden.fd)
	if NodeOf(unix.AT_FDCWD, r.hidden.path()) != hiddenNode {
		return errs.E(errs.Unavailable, "raise events", m.cfg.Dir, "another file system is mounted there")
	}
	return f(r)
}

// Raise raises an event. It fails only if the Tree does.
func (r *Replayer) Raise(e Event) error {
	r.failed = nil
	switch e.Kind {
	case change.Create, change.Link:
		if e.Kind == change.Link && e.Watched {
			r.onItself(e.Ino, change.Attrib)
		}
		r.changeName(&e)
	case change.Remove:
		if !r.unlinked(e.Ino, e.Linked) || !r.leaveInUse(&e) {
			r.changeName(&e)
		}
	case change.Move:
		if !r.leaveInUse(&e) {
			if r.changeName(&e); e.Watched || !e.IsDir { // the watch on a file may not have been found yet
				r.moved(e.Ino)
			}
		}
		r.unlinked(e.Replaced, false)
	default:
		on := r.onName(e.Dir, e.Name, &e, e.Kind)
		if on == e.Ino || !e.Watched {
			break
		}
		if h, ok := r.hold(e.Ino); ok && h.isDir() && on == 0 { // nobody watches its parent
			r.touch(h, e.Kind)
		} else if ok {
			r.onItself(e.Ino, e.Kind)
		}
	}
	r.closeAll()
	return r.failed
}

func (r *Replayer) closeAll() {
	for _, fd := range r.opened {
		unix.Close(fd)
	}
	r.opened = r.opened[:0]
	r.script.reset()
}

// hold returns an inode if the kernel has it. Otherwise nobody watches or uses it.
func (r *Replayer) hold(node ids.Inode) (held, bool) {
	if node == 0 {
		return held{}, false
	}
	h, ok := r.adopt(openHandle(r.root, node, unix.O_PATH))
	if !ok && r.script.knows(node) { // a removed directory, whose path the kernel has tried to find
		name := r.m.replays.newName()
		defer r.script.play(binding{dir: hiddenNode, name: name, node: node})()
		return r.walk(r.hidden, name)
	}
	return h, ok
}

func (r *Replayer) adopt(fd int, err error) (held, bool) {
	if err != nil {
		return held{}, false
	}
	r.opened = append(r.opened, fd)
	a, err := judged(fd, unix.AT_STATX_DONT_SYNC)
	h := held{fd: fd, mode: a.Mode}
	if h.node = NodeOf(unix.AT_FDCWD, h.path()); err != nil || h.node == 0 {
		return held{}, false
	}
	r.script.describe(h.node, h.mode)
	return h, true
}

// walk looks up one name, without following a link or entering a mount.
func (r *Replayer) walk(dir held, name string) (held, bool) {
	return r.adopt(unix.Openat2(dir.fd, name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_XDEV}))
}

func (r *Replayer) guarded(dir held, name string, node ids.Inode) binding {
	return binding{dir: dir.node, name: name, node: node, guarded: true, seen: r.m.replays.count(dir.node, name).Load()}
}

// lookup asks the Tree, not the kernel.
func (r *Replayer) lookup(dir held, name string) (vfs.Entry, error) {
	ctx, cancel := context.WithTimeout(r.ctx, replayLimit)
	defer cancel()
	e, err := r.m.cfg.Tree.Lookup(ctx, vfs.Request{Pid: uint32(unix.Gettid())}, dir.node, name) // our own thread opens no bridge to a socket
	if r.m.cfg.Tree.Replied(vfs.OpOther, e.Node()); err == nil {
		r.m.cfg.Tree.Forget(e.Node(), 1)
	}
	return e, err
}

// occupant returns a scripted name, and the live inode that the kernel may have under it. If there is none, the kernel
// may drop its entry, as the next lookup would make it do. prune first has it forget a file that no program uses.
func (r *Replayer) occupant(dir held, name string, prune bool) (b binding, live held, err error) {
	b = r.guarded(dir, name, 0)
	if err := r.m.ExpireName(dir.node, name); err != nil { // also waits for the lookups in progress
		return b, live, err
	}
	if b.seen == 0 && !r.m.cfg.Keep.Inherited() {
		return b, live, nil
	}
	e, err := r.lookup(dir, name)
	if errs.Has(err, errs.NotFound) {
		return b, live, nil
	} else if err != nil {
		if !meta.IsDenial(errs.ClassOf(err)) {
			r.failed = err
		}
		return b, live, err
	}
	if e.Attr.Mode&unix.S_IFMT != unix.S_IFDIR && prune {
		_ = r.m.Prune([]ids.Inode{e.Node()}) // older kernels need evict
	}
	fd, err := openHandle(r.root, e.Node(), unix.O_PATH)
	if err == unix.ESTALE { // the kernel does not have it
		return b, live, nil
	}
	live, ok := r.adopt(fd, err)
	if !ok {
		return b, live, errOccupied
	}
	if path, _ := os.Readlink(live.path()); !live.isDir() && path == "/" { // it has no name in the kernel
		live = held{}
	}
	live.mode = e.Attr.Mode
	return b, live, nil
}

// vacate returns a scripted name under which the kernel has nothing that programs may use. It moves a directory aside,
// which keeps the mounts in it, and adds it to aside.
func (r *Replayer) vacate(dir held, name string, aside *[]func()) (binding, error) {
	if dir.node == hiddenNode {
		return binding{dir: hiddenNode, name: name}, nil
	}
	b, live, err := r.occupant(dir, name, true)
	if err != nil || live.node == 0 || r.evict(dir, b, live) {
		return b, err
	}
	if !live.isDir() || isWorkedIn(live) {
		return b, errOccupied
	}
	*aside = append(*aside, func() { r.restore(dir, name, live) })
	if _, ok := r.alias(dir, live); !ok {
		return b, errOccupied
	}
	return b, nil
}

// restore takes a directory from its temporary name back to its own.
func (r *Replayer) restore(dir held, name string, h held) {
	for try := range visits {
		b := r.guarded(dir, name, h.node)
		_, _ = r.walk(dir, name)
		if path, _ := os.Readlink(h.path()); !strings.Contains(path, r.m.replays.hiddenName) {
			return
		}
		if _, err := r.lookup(dir, name); errs.Has(err, errs.NotFound) { // the event that says where it has gone will follow
			end := r.script.play(b)
			r.walk(dir, name)
			end()
			r.m.replays.count(dir.node, name).Add(1)
		} else {
			time.Sleep(time.Duration(try) * time.Millisecond) // the kernel moves nothing while a directory is locked
		}
	}
}

// alias gives an inode a new name in the kernel, which raises no event. A directory loses its old one.
func (r *Replayer) alias(dir, h held) (name string, ok bool) {
	name = r.m.replays.newName()
	defer r.script.play(binding{dir: dir.node, name: name, node: h.node})()
	fd, err := unix.Openat(dir.fd, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err == nil {
		unix.Close(fd)
	}
	return name, err == nil
}

// drop makes the kernel forget the entry of a vacant name.
func (r *Replayer) drop(dir held, b binding) {
	b.node = 0
	defer r.script.play(b)()
	r.walk(dir, b.name)
}

// isWorkedIn reports whether a directory is or contains a working directory, whose path must not change even briefly.
func isWorkedIn(dir held) bool {
	path, _ := os.Readlink(dir.path())
	pids, _ := procinfo.Pids()
	for _, pid := range pids {
		link := fmt.Sprint("/proc/", pid, "/cwd")
		if cwd, err := os.Readlink(link); err == nil && (strings.HasPrefix(cwd+"/", path+"/") || filepath.Base(cwd) == filepath.Base(path) && NodeOf(unix.AT_FDCWD, link) == dir.node) {
			return true
		}
	}
	return false
}

// isOpen reports whether a program has a descriptor of a directory, from which it may go to "..".
func isOpen(dir held) bool {
	path, _ := os.Readlink(dir.path())
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	own := fmt.Sprint("/proc/", os.Getpid(), "/")
	return slices.ContainsFunc(links, func(link string) bool {
		target, _ := os.Readlink(link)
		return target == path && !strings.HasPrefix(link, own)
	})
}

// leaveInUse handles an event that takes a name from a live inode which programs may be using under that name, and
// reports whether it has. A ghost would detach the name's mounts. So the kernel renames the real file, or if it cannot,
// the name gets IN_ATTRIB.
func (r *Replayer) leaveInUse(e *Event) bool {
	if e.Dir == 0 || r.m.replays.count(e.Dir, e.Name).Load() == 0 && !r.m.cfg.Keep.Inherited() {
		return false
	}
	if r.closeAll(); !e.IsDir {
		_ = r.m.Prune([]ids.Inode{e.Ino}) // older kernels keep the file
	}
	from, known := r.hold(e.Dir)
	h, ok := r.hold(e.Ino)
	if !known || !ok {
		return false
	}
	parent, _ := os.Readlink(from.path())
	path, _ := os.Readlink(h.path()) // of a file, the name that was looked up last
	if path != parent+"/"+e.Name && (h.isDir() || e.Kind != change.Move || path == "/") || r.isGone(e.Ino) {
		r.closeAll()
		return r.failed != nil
	}
	source, live, err := r.occupant(from, e.Name, false)
	if err != nil || live.node != 0 && live.node != h.node { // the kernel knows the name's next file
		return r.failed != nil
	}
	source.node = h.node
	if to, ok := r.hold(e.Target); ok && !h.isDir() && live.node == 0 {
		target, other, err := r.occupant(to, e.ToName, false)
		if err == nil && (other.node == 0 || other.node == h.node && path == parent+"/"+e.Name) {
			end := r.script.play(source, target)
			err = unix.Renameat(from.fd, e.Name, to.fd, e.ToName) // fails for a mount point
			if end(); err == nil {
				r.m.replays.count(to.node, e.ToName).Add(1)
				return true
			}
		}
	}
	if live.node == h.node || r.merelyCached(e.Name, h) { // it has that name again, or no program uses it
		return false
	}
	end := r.script.play(source)
	if named, ok := r.walk(from, e.Name); ok { // otherwise something is mounted on it
		h = named
	}
	end()
	if r.touch(h, change.Attrib); e.ToDir != 0 {
		rest := *e
		rest.Dir = 0
		r.changeName(&rest)
	}
	if e.Kind == change.Move && !h.isDir() {
		r.moved(e.Ino)
	}
	return true
}

// changeName raises the events of a name change in its directories. A name that is in use gets IN_ATTRIB instead.
func (r *Replayer) changeName(e *Event) {
	from, watched := r.hold(e.Dir)
	to, toWatched := r.hold(e.ToDir)
	name, toName := e.Name, e.ToName
	var degraded []func()
	for try := 0; watched || toWatched; try++ {
		if !watched {
			from, name = r.hidden, r.m.replays.newName()
		}
		if !toWatched {
			to, toName = r.hidden, r.m.replays.newName()
		}
		var aside []func()
		source, err := r.vacate(from, name, &aside)
		if err == nil && watched && toWatched && source.seen != 0 {
			r.drop(from, source) // or the file would seem to be in use
		}
		target, toErr := r.vacate(to, toName, &aside)
		callErr := cmp.Or(err, toErr)
		if callErr == nil {
			callErr = r.call(e, from, source, to, target)
		}
		for _, restore := range aside {
			restore()
		}
		if callErr == nil || r.failed != nil {
			break
		}
		// Without another clue, the last try gives up the target, and the one after it the source.
		if toWatched && (toErr != nil || err == nil && try >= replayTries) {
			toWatched, degraded = false, append(degraded, func() {
				if r.onName(e.ToDir, e.ToName, e, change.Attrib); !e.IsDir {
					r.onName(e.ToDir, e.ToName, e, change.Modify)
				}
			})
		} else if err != nil || try >= replayTries {
			if !watched {
				break
			}
			watched, degraded = false, append(degraded, func() { r.onName(e.Dir, e.Name, e, change.Attrib) })
		}
	}
	for _, raise := range degraded {
		raise()
	}
}

// call makes the system call of a name change, on a ghost.
func (r *Replayer) call(e *Event, from held, source binding, to held, target binding) error {
	creates := e.Kind == change.Create || e.Kind == change.Link
	if !creates {
		source.node = r.m.replays.ghost(e.IsDir)
	}
	defer r.script.play(source, target)()
	switch {
	case creates && e.IsDir:
		return unix.Mkdirat(from.fd, source.name, 0)
	case creates:
		return unix.Mknodat(from.fd, source.name, unix.S_IFREG, 0)
	case e.Kind == change.Move:
		return unix.Renameat(from.fd, source.name, to.fd, target.name)
	case e.IsDir:
		return unix.Unlinkat(from.fd, source.name, unix.AT_REMOVEDIR)
	}
	return unix.Unlinkat(from.fd, source.name, 0)
}

// onName raises Modify, Attrib or Close under a name. It returns the inode that got the event too, or 0.
func (r *Replayer) onName(dirNode ids.Inode, name string, e *Event, kind change.Kind) ids.Inode {
	dir, ok := r.hold(dirNode)
	for try := 0; ok && try < replayTries; try++ {
		b, live, err := r.occupant(dir, name, kind == change.Close)
		if err != nil {
			return 0
		}
		if kind == change.Close && live.node != 0 && r.files.Inode(live.node) != r.files.Inode(e.Ino) && r.evict(dir, b, live) {
			live = held{}
		}
		if live.node != 0 {
			if h, ok := r.walk(dir, name); ok && h.node == live.node { // otherwise something is mounted on it
				live.fd = h.fd
			}
			if kind == change.Close && r.files.Inode(live.node) != r.files.Inode(e.Ino) || live.isDir() != e.IsDir { // another file has the name now
				kind = change.Attrib
			}
			r.touch(live, kind)
			return live.node
		}
		b.node = r.m.replays.ghost(e.IsDir)
		end := r.script.play(b)
		h, found := r.walk(dir, name)
		if end(); found && h.node == b.node {
			r.touch(h, kind)
			return h.node
		}
	}
	return 0
}

// touch raises Modify, Attrib or Close on an open inode.
func (r *Replayer) touch(h held, kind change.Kind) {
	defer r.script.play()()
	if kind == change.Modify && r.modify(h) || kind == change.Close && r.closeWriter(h) {
		return
	}
	_ = unix.Removexattr(h.path(), trusted+"unum.event") // unlike other calls, it leaves the kernel's attributes alone
}

// modify raises IN_MODIFY. The kernel locks the inode and asks for its attributes, so their lease is acquired first.
func (r *Replayer) modify(h held) bool {
	for range replayTries {
		if !isGhost(h.node) {
			if r.isGone(h.node); r.failed != nil {
				break
			}
		}
		if unix.UtimesNanoAt(unix.AT_FDCWD, h.path(), []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_NOW}}, 0) == nil {
			return true
		}
	}
	return false
}

// closeWriter raises IN_CLOSE_WRITE. A writer makes execve fail, so programs that start from the file wait meanwhile.
func (r *Replayer) closeWriter(h held) bool {
	if h.mode&unix.S_IFMT != unix.S_IFREG {
		return false
	}
	if h.mode&0o111 != 0 {
		syscall.ForkLock.RLock() // a child would keep the file open
		defer syscall.ForkLock.RUnlock()
		defer r.m.replays.detain(h.node)()
		if r.m.replays.executing(h.node, 0) {
			return false
		}
	}
	fd, err := unix.Open(h.path(), unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err == nil {
		unix.Close(fd)
	}
	return err == nil
}

// onItself raises Modify, Attrib or Close only for the watchers of the inode.
func (r *Replayer) onItself(node ids.Inode, kind change.Kind) {
	r.hide(node, func(b binding) binding {
		end := r.script.play(b)
		h, ok := r.walk(r.hidden, b.name)
		if end(); ok {
			r.touch(h, kind)
		}
		return b
	})
}

// moved raises IN_MOVE_SELF.
func (r *Replayer) moved(node ids.Inode) {
	r.hide(node, func(b binding) binding {
		target := binding{dir: hiddenNode, name: r.m.replays.newName()}
		defer r.script.play(b, target)()
		if unix.Renameat(r.hidden.fd, b.name, r.hidden.fd, target.name) != nil { // it is a mount point
			return b
		}
		return target
	})
}

// hide calls f while an inode has a name in the hidden directory. f returns the name that it has afterwards.
func (r *Replayer) hide(node ids.Inode, f func(binding) binding) {
	h, ok := r.hold(node)
	if !ok || h.isDir() && (isWorkedIn(h) || isOpen(h)) {
		return
	}
	if h.isDir() {
		path, _ := os.Readlink(h.path())
		end := r.script.play()
		parent, ok := r.walk(h, "..")
		if end(); !ok {
			return
		}
		if parent.node != hiddenNode && !strings.HasSuffix(path, " (deleted)") {
			defer r.restore(parent, filepath.Base(path), h)
		}
		defer r.m.replays.detain(node)()
	}
	if name, ok := r.alias(r.hidden, h); ok {
		if b := f(binding{dir: hiddenNode, name: name, node: node}); !h.isDir() {
			r.drop(r.hidden, b)
		}
	}
}

// isGone reports whether the Tree says that an inode has no name left.
func (m *Mount) isGone(ctx context.Context, node ids.Inode) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, replayLimit)
	defer cancel()
	e, err := m.cfg.Tree.GetAttr(ctx, vfs.Request{InProcess: true}, node)
	if m.cfg.Tree.Replied(vfs.OpOther, node); errs.Has(err, errs.NotFound) {
		return true, nil
	}
	return err == nil && e.Attr.Nlink == 0, err
}

func (r *Replayer) isGone(node ids.Inode) bool {
	gone, err := r.m.isGone(r.ctx, node)
	if err != nil && !meta.IsDenial(errs.ClassOf(err)) && !errs.Has(err, errs.Stale) {
		r.failed = err
	}
	return gone
}

// unlinked tells the watchers of an inode that it has lost a name. Only the Tree's word that it has no other leads to
// IN_DELETE_SELF, which ends their watches. It reports whether the kernel has the inode and that is still linked.
func (r *Replayer) unlinked(node ids.Inode, keepsName bool) bool {
	h, ok := r.hold(node)
	if !ok {
		return false
	}
	if keepsName || !r.isGone(node) {
		if !h.isDir() {
			r.onItself(node, change.Attrib)
		}
		return true
	}
	a, _ := judged(h.fd, unix.AT_STATX_DONT_SYNC)
	links, flags := min(max(a.Nlink, 1), maxReplayedLinks), 0
	if h.isDir() {
		links, flags = 1, unix.AT_REMOVEDIR
	}
	for range links {
		if name, ok := r.alias(r.hidden, h); ok {
			end := r.script.play(binding{dir: hiddenNode, name: name, node: node})
			_ = unix.Unlinkat(r.hidden.fd, name, flags) // fails for a mount point
			end()
		}
	}
	// The event waits for these descriptors and, in recent kernels, for the file's stale names.
	r.closeAll()
	_ = r.m.Prune([]ids.Inode{node})
	return false
}
