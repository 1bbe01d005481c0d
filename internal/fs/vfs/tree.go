package vfs

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Op is the kind of call that Replied ends.
type Op uint8

// The kinds of call.
const (
	OpRead  Op = 1 // Read
	OpWrite Op = 2 // Write
	OpOther Op = 3 // every other call that ends with Replied
)

// Entry is an inode's attributes and how long they may be cached. A zero or past instant promises
// nothing.
type Entry struct {
	Attr meta.Attr
	// Until ends the promise of Attr: before then, the Tree invalidates the inode in the cache before
	// anyone changes it. A directory's attributes are promised only while no other node can change
	// its names.
	Until clock.Instant
	// Named ends the promise of the name that was looked up or created: before then, the Tree expires
	// the name in the cache before it leads elsewhere, unless the front end itself asks for the change.
	// With Lookup's error NotFound it promises the name's absence, if the cache can expire absences.
	Named clock.Instant
	// Alone is since when only this front end can have changed names in the directory; zero if unknown.
	Alone clock.Instant
	// Told says that the directory's attributes are promised, so a path walk does not ask for them.
	Told bool
	// Lapsed is when the Tree last gave up names that it could not expire.
	Lapsed clock.Instant
	// Alias, if not 0, replaces Attr.Ino in all later calls, so that the kernel can cache several versions
	// of one file. Programs still see Attr.Ino. Only the mount gets aliases.
	Alias ids.Inode
}

// Node returns the number by which the front end refers to the inode.
func (e *Entry) Node() ids.Inode {
	if e.Alias != 0 {
		return e.Alias
	}
	return e.Attr.Ino
}

// Opened is the handle of an open file or directory, and how the front end may cache its content.
type Opened struct {
	Handle uint64
	// Direct makes reads and writes of the handle bypass the page cache. Mappings are still cached.
	Direct bool
	// KeepCache keeps the inode's cached pages. Otherwise this open drops them.
	KeepCache bool
	// Listing lets a directory handle read and fill the cached listing. ReadDir may then get cookies
	// that it gave to another handle.
	Listing bool
	// NoFlush omits Flush at close(2) (since Linux 5.16). It is for handles of this process, which
	// cannot answer while it forks or is being killed.
	NoFlush bool
	// Backing, if not 0, is a local file from which the kernel serves the handle (fusefs.Mount.OpenBacking).
	// All open handles of an inode must have the same one. It excludes Direct and KeepCache.
	Backing int32
}

// SetAttr is a change of attributes. Mask holds meta.Set* bits and meta.KillPriv. KillPriv comes with
// every change of owner or group and with truncation by a caller without CAP_FSETID; it means nothing
// on a directory. meta.SetCtime with KillPriv is chown(-1, -1).
type SetAttr struct {
	Mask         uint32
	Mode         uint32 // permission bits, 07777
	Uid, Gid     uint32
	Size         uint64
	Atime, Mtime int64  // nanoseconds since 1970; the front end resolves "now"
	Now          uint32 // meta.SetAtime and meta.SetMtime, if that time is "now"; another site's volume has its own clock
}

// WriteInfo says how a write came about.
type WriteInfo struct {
	// FromCache marks write-back from a shared mapping. The handle is any that is open for writing,
	// Append is never set, and the caller is unknown.
	FromCache bool
	// KillPriv clears set-user-ID, and set-group-ID unless Request.KeepsSetgid.
	KillPriv bool
	// Append writes at the true end of the file; off is where the front end believes it to be. If the
	// two differ, cached pages there are wrong unless the handle is Direct.
	Append bool
	// Sync asks for durability (O_SYNC, O_DSYNC, RWF_DSYNC). Through a Direct handle the data must be
	// durable when Write returns. Otherwise Fsync follows.
	Sync bool
	// Unrecorded says that the caller records the write only after Write has returned. Write then does not wait
	// for a commit of its own accord.
	Unrecorded bool
}

// StatFS is what statfs(2) shows. Blocks are of BlockSize bytes.
type StatFS struct {
	Blocks, Free, Avail uint64
	Files, FilesFree    uint64
	BlockSize           uint32
	NameLen             uint32
}

// OpenExec is in the flags of a file that execve has opened (__FMODE_EXEC). The file stays open while the program runs.
const OpenExec = 0x20

// Flags of SetXattr. The first two are those of setxattr(2).
const (
	XattrCreate  = 1
	XattrReplace = 2
	// XattrKillSetgid clears set-group-ID when an access list is set by a caller outside the group.
	XattrKillSetgid = 1 << 16
)

// Tree is a file system. Its methods are called concurrently and may block. The front end has
// checked modes, ownership and access lists before it calls.
//
// ctx ends when the caller is interrupted or the front end stops; the method then finishes or returns
// class Interrupted. A method that is about to block calls ctx.Done or Request.Waits first, or else
// it delays other requests by some milliseconds. Byte slices are lent until the method returns.
//
// Errors have a class (package errs), or are a syscall.Errno that has none, such as ENXIO from Seek.
//
// Each Entry that Lookup, Create, Mknod, Mkdir, Symlink, Link or Tmpfile returns without error, and
// each one that ReadDir's emit accepts, counts as one lookup of its inode. The front end returns them
// with Forget, also when it could not deliver the reply.
type Tree interface {
	// Lookup resolves a name. "." and ".." serve file handles that outlived the cached inode: parent
	// is that inode, or a directory whose parent is wanted, and NotFound makes the handle stale. Each
	// change of an inode's names raises its Version, and the name was valid at the Version returned
	// or a later one.
	Lookup(ctx context.Context, req Request, parent ids.Inode, name string) (Entry, error)
	// Forget returns n lookups of ino. It must not wait for another node.
	Forget(ino ids.Inode, n uint64)

	GetAttr(ctx context.Context, req Request, ino ids.Inode) (Entry, error)
	// SetAttr acts through handle if that is not 0, as ftruncate(2) does on a file that has lost its
	// permissions or its names.
	SetAttr(ctx context.Context, req Request, ino ids.Inode, handle uint64, s SetAttr) (Entry, error)

	// Create creates and opens a regular file. flags are those of open(2): an existing file is opened,
	// or is class Exists with O_EXCL. Modes come without the umask applied and, except for Mknod,
	// without type bits. The Tree handles inheritance from a set-group-ID parent.
	Create(ctx context.Context, req Request, parent ids.Inode, name string, mode, flags uint32) (Entry, Opened, error)
	Mknod(ctx context.Context, req Request, parent ids.Inode, name string, mode, rdev uint32) (Entry, error)
	Mkdir(ctx context.Context, req Request, parent ids.Inode, name string, mode uint32) (Entry, error)
	Symlink(ctx context.Context, req Request, parent ids.Inode, name, target string) (Entry, error)
	Link(ctx context.Context, req Request, ino, newParent ids.Inode, newName string) (Entry, error)
	Tmpfile(ctx context.Context, req Request, parent ids.Inode, mode, flags uint32) (Entry, Opened, error)

	Unlink(ctx context.Context, req Request, parent ids.Inode, name string) error
	Rmdir(ctx context.Context, req Request, parent ids.Inode, name string) error
	// Rename takes only the flags meta.Rename*.
	Rename(ctx context.Context, req Request, parent ids.Inode, name string, newParent ids.Inode, newName string, flags uint32) error
	Readlink(ctx context.Context, req Request, ino ids.Inode) (string, error)

	// Open takes the flags of open(2), except O_CREAT and O_EXCL. The Tree performs O_TRUNC, and with
	// killPriv also clears the set-ID bits.
	Open(ctx context.Context, req Request, ino ids.Inode, flags uint32, killPriv bool) (Opened, error)
	// Read fills buf from off, or supplies the data with Request.Lend. It returns fewer bytes only at
	// the end of the file. The Tree updates access times, but does not see reads from cached pages.
	Read(ctx context.Context, req Request, ino ids.Inode, handle, off uint64, buf []byte) (int, error)
	Write(ctx context.Context, req Request, ino ids.Inode, handle, off uint64, data []byte, w WriteInfo) (int, error)
	// Flush is called at each close(2) of a descriptor of the handle, including duplicates and forked
	// copies. It releases lockOwner's POSIX locks on the file.
	Flush(ctx context.Context, req Request, ino ids.Inode, handle, lockOwner uint64) error
	Fsync(ctx context.Context, req Request, ino ids.Inode, handle uint64, dataOnly bool) error
	// Release ends the handle after its last descriptor and mapping are gone. Nothing waits for it.
	// With unlock it releases lockOwner's flock locks.
	Release(ino ids.Inode, handle, lockOwner uint64, unlock bool)
	// Fallocate clears set-ID bits as a write does, unless the caller is root.
	Fallocate(ctx context.Context, req Request, ino ids.Inode, handle, off, length uint64, mode uint32) error
	// Seek is SEEK_DATA (3) or SEEK_HOLE (4).
	Seek(ctx context.Context, req Request, ino ids.Inode, handle, off uint64, whence uint32) (uint64, error)

	OpenDir(ctx context.Context, req Request, ino ids.Inode, flags uint32) (Opened, error)
	// ReadDir emits the entries after cookie (0 for the start), without "." and "..", until emit
	// refuses one. Cookies are at most 1<<62 and stay valid for the handle's life: an entry that exists
	// throughout is neither skipped nor repeated. e is nil if the attributes are not at hand, and is
	// ignored unless plus is set. Package client also accepts handle 0 from an InProcess request, which
	// must then take the whole listing in one call; the directory's access time does not change.
	ReadDir(ctx context.Context, req Request, dir ids.Inode, handle, cookie uint64, plus bool, emit func(ent meta.Dirent, next uint64, e *Entry) bool) error
	FsyncDir(ctx context.Context, req Request, ino ids.Inode, handle uint64, dataOnly bool) error
	ReleaseDir(ino ids.Inode, handle uint64)

	StatFS(ctx context.Context, req Request, ino ids.Inode) (StatFS, error)

	// GetXattr returns a whole value, or class NoData. Names begin with user., trusted. or security.,
	// or are meta.AccessList, which is tied to the mode, or meta.DefaultList. The two lists may be
	// cached for as long as the attributes.
	GetXattr(ctx context.Context, req Request, ino ids.Inode, name string) ([]byte, error)
	SetXattr(ctx context.Context, req Request, ino ids.Inode, name string, value []byte, flags uint32) error
	ListXattr(ctx context.Context, req Request, ino ids.Inode) ([]string, error)
	RemoveXattr(ctx context.Context, req Request, ino ids.Inode, name string) error

	// GetLock returns the first lock that conflicts with l, or l with F_UNLCK.
	GetLock(ctx context.Context, req Request, ino ids.Inode, handle uint64, l meta.Lock) (meta.Lock, error)
	// SetLock takes, changes or releases (F_UNLCK) a lock. A conflict is class LockHeld, or with wait
	// blocks until the lock is granted or the caller is interrupted. POSIX locks taken through handle
	// that no Flush has released are open file description locks, and end with the handle.
	SetLock(ctx context.Context, req Request, ino ids.Inode, handle uint64, l meta.Lock, wait bool) error

	// Replied says that the reply to a call has been delivered; a revocation of ino waits for that. It
	// must not block. It is called once, also after an error, for each call of:
	//
	//   - GetAttr, SetAttr, Link, Open, Read, Write and ReadDir, with the inode argument;
	//   - Lookup, Create, Mknod, Mkdir, Symlink and Tmpfile, with the Entry's inode, or 0 on failure.
	//
	// After a ReadDir with plus it is also called for each Entry that emit accepted.
	Replied(op Op, ino ids.Inode)
}
