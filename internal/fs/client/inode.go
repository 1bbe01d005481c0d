package client

import (
	"context"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/inodestate"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
)

// inode is what the node knows of one inode.
type inode struct {
	ino  ids.Inode
	pins int // guarded by inodeTable.mu
	had  int // the sweep in which the table last returned it; likewise

	mu   inodeLock
	wake chan struct{} // closed by changed
	used clock.Instant
	slot *fusefs.Slot // while the kernel knows the inode

	// The name under which it was last found, for messages; it may be gone.
	parent ids.Inode
	name   string

	hold      inodestate.Inode // the lease, its users and the kernel's pages
	floor     grantFloor       // the table's, when the inode entered it
	revoked   clock.Instant    // when the latest revocation or invalidation began
	contended clock.Instant    // until then the leader changes its names, because several nodes do

	revocations int32 // in progress, or waiting for their turn

	// Cached under the lease. Without one, attr is what was seen last.
	attr       meta.Attr
	target     string // of a symbolic link, if known
	xattr      xattrState
	content    contentState
	names      dirState
	generation uint64 // grows when replies in transit become outdated

	changes journal.Inode
	damaged bool // changes were lost and no program has got the error yet; see takeDamage
	refused bool // its changes are being refused, and all jobs that have used it are killed
	dead    bool // its last name was removed locally and it is not open

	kernel kernelState
	open   openState
	locks  locks.File
}

// kernelState is what the kernel caches of an inode.
type kernelState struct {
	lookups    uint64
	transient  uint64 // those of in-process callers, which the next process must not inherit
	linked     bool   // other nodes may have changed the link count since
	uncounted  uint32 // removed links that the kernel is about to subtract; see recount
	sized      bool   // its cached size equals attr.Size, even if it has discarded replies; see syncSize
	resizing   resizing
	changing   int32          // changes in progress; see beginChange
	rights     rights         // likewise, what it checks permissions against
	keeps      uint64         // how many more attribute replies must not invalidate its pages; see keepPages
	shown      clock.Instant  // when it last got the inode's name with attributes
	shownCtime int64          // the ctime in those
	reads      []byteRange    // in progress; the kernel may have locked their pages
	bypassed   []*fusefs.Slot // see saveBypasses
	appended   clock.Instant  // when a local program last appended to the file
	appending  *appendCall    // the latest append, if the kernel may send more parts of it
}

// xattrState is an inode's cached extended attributes.
type xattrState struct {
	values map[string][]byte // nil if unknown; copied on write
	names  []string          // sorted
	bare   bool              // without a lease: there were none when it ended, or in the leader's last reply
	caps   bool              // the inode has meta.Capabilities
}

// set replaces the cached attributes; nil means that they are unknown.
func (x *xattrState) set(names []string, values map[string][]byte) { x.names, x.values = names, values }

// dirState is a directory's cached names.
type dirState struct {
	entries  map[string]dentry // inode 0 means that the name is missing
	complete bool              // entries has all names
	missing  int               // an upper bound for the missing names in entries
	wanted   int               // names that the leader was asked for under this lease
	alone    clock.Instant     // since when no other node can have changed names
	former   *former           // names from an earlier lease
	promised promises          // names that the kernel may cache
	ahead    ahead
	kept     kept
	looks    looks
}

// list returns all entries in order of names, if they are known.
func (d *dirState) list() []meta.Dirent {
	out := make([]meta.Dirent, 0, len(d.entries))
	for name, e := range d.entries {
		if e.ino != 0 {
			out = append(out, meta.Dirent{Name: name, Ino: e.ino, Mode: e.mode})
		}
	}
	slices.SortFunc(out, func(a, b meta.Dirent) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// openState tracks an inode's open files.
type openState struct {
	count    int
	reported bool          // the leader may know that the inode is open here
	kept     bool          // the volume keeps the inode for this session until the last close; see ensureOpen
	closing  chan struct{} // set while the last close is being reported; closed afterwards

	lingering int // how much of count is due to linger
	run       runState
}

// awaitClosed waits until no close is being reported, which the leader could mistake for that of a new
// open. The caller holds in.mu, which is released meanwhile.
func (in *inode) awaitClosed(ctx context.Context) error {
	for in.open.closing != nil {
		done := in.open.closing
		in.mu.Unlock()
		select {
		case <-done:
			in.mu.Lock()
		case <-ctx.Done():
			in.mu.Lock()
			return opctx.Err(ctx, "the leader does not answer")
		}
	}
	return nil
}

// noXattrs is shared by all inodes that are known to have no extended attributes. It is never modified.
var noXattrs = map[string][]byte{}

type dentry struct {
	ino  ids.Inode
	mode uint32
}

// rights are the attributes that the kernel checks permissions against.
type rights struct{ mode, uid, gid uint32 }

func rightsOf(a *meta.Attr) rights { return rights{a.Mode, a.Uid, a.Gid} }

func (in *inode) isDir() bool { return in.attr.Mode&syscall.S_IFMT == syscall.S_IFDIR }

// idle reports whether the inode has no current or imminent users and no pending work. The caller holds in.mu.
func (in *inode) idle() bool {
	return !in.hold.Busy() && !in.changes.Uncommitted() && in.open.count == 0 && in.open.closing == nil && !in.locks.Releasing()
}

// changed wakes the inode's waiters. The caller holds in.mu.
func (in *inode) changed() {
	if in.wake != nil {
		close(in.wake)
		in.wake = nil
	}
}

// news returns a channel that the next change closes. The caller holds in.mu.
func (in *inode) news() <-chan struct{} {
	if in.wake == nil {
		in.wake = make(chan struct{})
	}
	return in.wake
}

// wait releases in.mu until the inode changes or ctx ends.
func (in *inode) wait(ctx context.Context) error {
	news := in.news()
	in.mu.Unlock()
	defer in.mu.Lock()
	select {
	case <-news:
		return nil
	case <-ctx.Done():
		return opctx.Err(ctx, "another node did not release its lease in time")
	}
}
