package server

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

// Term is how long a session lasts after its last renewal was received, on the
// leader's clock, and is the same on all nodes. A client counts ClientTerm from
// when it sent the renewal, on its own, the same on all nodes: it is a tenth below
// Term, for clocks that run at different speeds (P5 assumes drift below 10 %).
const (
	Term       = 5 * time.Second
	ClientTerm = 4500 * time.Millisecond
	RenewEvery = time.Second // between two renewals of a session
)

// DomainTerm is how long a lock domain keeps its locks without a renewal. It leaves time for
// several takeovers, or for a machine to reboot.
const DomainTerm = 90 * time.Second

// Methods of the leader, called by clients.
const (
	MethodOpen    = "vice.open"    // OpenRequest -> OpenReply
	MethodRenew   = "vice.renew"   // RenewRequest -> RenewReply
	MethodEnd     = "vice.end"     // Caller -> Empty; the client has given its session up
	MethodAcquire = "vice.acquire" // AcquireRequest -> AcquireReply
	MethodLookup  = "vice.lookup"  // LookupRequest -> LookupReply
	MethodReadDir = "vice.readdir" // ReadDirRequest -> ReadDirReply
	MethodSince   = "vice.since"   // SinceRequest -> SinceReply
	MethodAttrs   = "vice.attrs"   // AttrsRequest -> AttrsReply
	MethodExtents = "vice.extents" // ExtentsRequest -> ExtentsReply
	MethodXattrs  = "vice.xattrs"  // XattrsRequest -> XattrsReply
	MethodApply   = "vice.apply"   // ApplyRequest -> ApplyReply
	MethodRelease = "vice.release" // ReleaseRequest -> Empty
	MethodClosed  = "vice.closed"  // ClosedRequest -> Empty
	MethodLock    = "vice.lock"    // LockRequest -> LockReply
	MethodAwait   = "vice.await"   // the same with Wait: of these there may be many, and others do not queue behind them
	MethodLocks   = "vice.locks"   // InodeRequest -> LocksReply
	MethodDomain  = "vice.domain"  // DomainRequest -> DomainReply
	MethodKeep    = "vice.keep"    // InodeRequest -> Empty: the client has it open, and it may have no name
	MethodStat    = "vice.stat"    // StatRequest -> StatReply
	MethodWhere   = "vice.where"   // Caller -> WhereReply; any replica answers
	MethodFence   = "vice.fence"   // FenceRequest -> Empty
	MethodCollect = "vice.collect" // CollectRequest -> Empty

	MethodSnapshot     = "vice.snapshot"     // SnapshotRequest -> SnapshotReply
	MethodDropSnapshot = "vice.dropsnapshot" // DropSnapshotRequest -> Empty
)

// Methods of a client, called by the leader (the callbacks).
const (
	MethodRecall     = "venus.recall"     // RecallRequest -> RecallReply
	MethodRecallMany = "venus.recallmany" // RecallManyRequest -> RecallManyReply
	MethodTakeover   = "venus.takeover"   // TakeoverRequest -> TakeoverReply
	MethodMoved      = "venus.moved"      // MovedRequest -> Empty
	MethodSettle     = "venus.settle"     // Caller -> Empty: all that had returned before the call is committed
)

// MovedRequest tells a client which directories another has moved or renamed: programs
// may be at work there, or below.
type MovedRequest struct {
	Caller
	Moves []Move `cbor:"3,keyasint"`
}

// Move is where a directory is now.
type Move struct {
	Ino    ids.Inode `cbor:"1,keyasint"`
	Parent ids.Inode `cbor:"2,keyasint"`
	Name   string    `cbor:"3,keyasint"`
}

// Mode is a lease's strength. A stronger one is greater.
type Mode = lease.Mode

// The modes.
const (
	None  Mode = 0
	Read       = lease.Read
	Write      = lease.Write
)

// Grant is a lease given. Mode None: no lease; what the reply says was true at
// some moment during the call and may be used once, not kept.
type Grant struct {
	Ino  ids.Inode `cbor:"1,keyasint"`
	Mode Mode      `cbor:"2,keyasint,omitempty"`
	Seq  uint64    `cbor:"3,keyasint,omitempty"` // grows from grant to grant within a term
	Bare bool      `cbor:"4,keyasint,omitempty"` // the inode has no extended attributes: none need be asked for
	Caps bool      `cbor:"5,keyasint,omitempty"` // it has capabilities, which a change of content takes away

	Alone bool `cbor:"8,keyasint,omitempty"` // no other session has the file open, so MethodRunning would find nothing

	// The request waited for so long, because this node had a conflicting lease. It serves only the balancer.
	Rival  ids.Node      `cbor:"6,keyasint,omitempty"`
	Waited time.Duration `cbor:"7,keyasint,omitempty"`
}

// Caller is in every request of a client: which group, under which session, and
// the leader's term in which the client knows itself (from OpenReply or a
// takeover). A leader of another term refuses: a client that has dropped its
// leases for a new leader can get none from the old.
type Caller struct {
	Group   ids.Group   `cbor:"1,keyasint"`
	Session ids.Session `cbor:"2,keyasint,omitempty"`
	Term    uint64      `cbor:"16,keyasint,omitempty"`

	// Waits says that the request leaves reserved files and locks alone, unless the job that it Replaces is fenced on their node.
	// The requests of client nodes always do.
	Waits    bool    `cbor:"17,keyasint,omitempty"`
	Replaces ids.Job `cbor:"18,keyasint,omitempty"`
}

// OpenRequest asks for a session. Nonce makes a repeated request the same one.
type OpenRequest struct {
	Caller
	Nonce uint64 `cbor:"3,keyasint"`
	Heard uint64 `cbor:"4,keyasint,omitempty"` // as in meta.Command
}

// OpenReply gives the session; it lasts ClientTerm from when the request left.
type OpenReply struct {
	Session ids.Session `cbor:"1,keyasint"`
	Term    uint64      `cbor:"2,keyasint"` // the leader's raft term

	Collections uint64 `cbor:"3,keyasint,omitempty"` // the volume's, as in RenewReply

	Fences *meta.Fences `cbor:"4,keyasint,omitempty"` // instead of a session: the client enforces them and asks again
}

// RenewRequest prolongs a session.
type RenewRequest struct {
	Caller
	Acked uint64 `cbor:"3,keyasint,omitempty"` // as in ApplyRequest
	Steps uint64 `cbor:"4,keyasint,omitempty"` // grows with all that is shipped: a recall that waits for slow disks is not forgotten
}

// RenewReply confirms it. An error of class Stale says that the session is over.
type RenewReply struct {
	Term        uint64 `cbor:"1,keyasint"`
	Collections uint64 `cbor:"2,keyasint,omitempty"` // number of the volume's last: see meta.Command.Collect
	Relocations uint64 `cbor:"3,keyasint,omitempty"` // as in meta.Usage
	TxProgress  uint64 `cbor:"9,keyasint,omitempty"` // grows while a long commit advances; 0 without one
}

// AcquireRequest asks for a lease on an inode and its attributes. Open says that
// the client opens the file: if no lease is given now, the leader remembers it as
// an opener. Held says that a lease which the client has will do, whatever its mode: it
// is named again, at once, also if it is being recalled.
type AcquireRequest struct {
	Caller
	Ino  ids.Inode `cbor:"3,keyasint"`
	Mode Mode      `cbor:"4,keyasint"`
	Open bool      `cbor:"5,keyasint,omitempty"`
	Held bool      `cbor:"6,keyasint,omitempty"`
	// For the user of a client node who may not write, OrRead accepts a read lease and OrNone accepts none.
	OrRead bool `cbor:"7,keyasint,omitempty"`
	OrNone bool `cbor:"8,keyasint,omitempty"`
}

// AcquireReply gives it. Noted: the leader remembers the client as an opener.
type AcquireReply struct {
	Grant   Grant     `cbor:"1,keyasint"`
	Attr    meta.Attr `cbor:"2,keyasint"`
	Noted   bool      `cbor:"3,keyasint,omitempty"`
	Content *Content  `cbor:"4,keyasint,omitempty"`
}

// Content is all extents of a file, as they are under the grant that they come
// with. Only a small file's do; the others' are asked for (ExtentsRequest).
type Content struct {
	Extents []meta.Extent `cbor:"1,keyasint,omitempty"`
}

// LookupRequest resolves one name.
type LookupRequest struct {
	Caller
	Parent ids.Inode `cbor:"3,keyasint"`
	Name   string    `cbor:"4,keyasint"`
}

// LookupReply: Ino zero means that there is no such name. Dir is the grant on
// the parent, Child on what was found.
type LookupReply struct {
	Ino     ids.Inode `cbor:"1,keyasint,omitempty"`
	Attr    meta.Attr `cbor:"2,keyasint"`
	DirAttr meta.Attr `cbor:"3,keyasint"`
	Dir     Grant     `cbor:"4,keyasint"`
	Child   Grant     `cbor:"5,keyasint"`
	Content *Content  `cbor:"6,keyasint,omitempty"` // of the child
}

// ReadDirRequest asks for entries after a name, in order of names.
type ReadDirRequest struct {
	Caller
	Dir   ids.Inode `cbor:"3,keyasint"`
	After string    `cbor:"4,keyasint,omitempty"`
	Limit int       `cbor:"5,keyasint,omitempty"`
}

// ReadDirReply gives them. The directory's version tells whether pages of one
// listing belong together.
type ReadDirReply struct {
	Entries []meta.Dirent `cbor:"1,keyasint,omitempty"`
	More    bool          `cbor:"2,keyasint,omitempty"`
	Attr    meta.Attr     `cbor:"3,keyasint"`
	Dir     Grant         `cbor:"4,keyasint"`
}

// MaxSince is how many changes of a directory a SinceReply tells at most.
const MaxSince = 2048

// SinceRequest asks which names of a directory have changed since it had a version.
type SinceRequest struct {
	Caller
	Dir     ids.Inode `cbor:"3,keyasint"`
	Version uint64    `cbor:"4,keyasint"`
}

// SinceReply tells where they lead at a later version; inode 0: nowhere. No lease comes with it.
type SinceReply struct {
	Version uint64        `cbor:"1,keyasint,omitempty"` // 0: it is not known, or too much
	Entries []meta.Dirent `cbor:"2,keyasint,omitempty"`
}

// AttrsRequest asks for leases for reading on inodes, MaxAttrs at most, where nobody is in
// the way.
type AttrsRequest struct {
	Caller
	Inos []ids.Inode `cbor:"3,keyasint"`
	// Write asks for write leases instead, without content, on files that the client expects to remove. A leader may
	// ignore it.
	Write bool `cbor:"4,keyasint,omitempty"`
}

// AttrsReply gives them.
type AttrsReply struct {
	Found []Found `cbor:"1,keyasint,omitempty"`
}

// Found is an inode under a grant.
type Found struct {
	Grant   Grant     `cbor:"1,keyasint"`
	Attr    meta.Attr `cbor:"2,keyasint"`
	Content *Content  `cbor:"3,keyasint,omitempty"`
}

// ExtentsRequest asks for a file's extents from an offset on. With a Size, the reply may end once it reaches To and has
// that many bytes: ExtentSize for each extent, and the inline data. A leader may ignore both, and has its own limits.
type ExtentsRequest struct {
	Caller
	Ino  ids.Inode `cbor:"3,keyasint"`
	From uint64    `cbor:"4,keyasint,omitempty"`
	To   uint64    `cbor:"5,keyasint,omitempty"`
	Size uint32    `cbor:"6,keyasint,omitempty"`
	// Since asks for the extents that the leader has moved after a cursor instead. A leader that cannot tell sends the page.
	Since *MoveCursor `cbor:"7,keyasint,omitempty"`
}

// MoveCursor is a position in a leader's list of the content that it has moved. The zero value is in no list.
type MoveCursor struct {
	Log  uint64 `cbor:"1,keyasint,omitempty"`
	Next uint64 `cbor:"2,keyasint,omitempty"`
}

// ExtentsReply gives them, or a symbolic link's target.
type ExtentsReply struct {
	Extents []meta.Extent `cbor:"1,keyasint,omitempty"`
	More    bool          `cbor:"2,keyasint,omitempty"`
	Target  string        `cbor:"3,keyasint,omitempty"`
	// Cursor is the next request's Since, if this one had any.
	Cursor *MoveCursor `cbor:"4,keyasint,omitempty"`
	// Followed says that Extents is no page, but has the current extents of the moved ranges, unsorted and with repetitions.
	Followed bool `cbor:"5,keyasint,omitempty"`
}

// XattrsRequest asks for all extended attributes of an inode.
type XattrsRequest struct {
	Caller
	Ino ids.Inode `cbor:"3,keyasint"`
}

// XattrsReply gives them, sorted by name.
type XattrsReply struct {
	Names  []string `cbor:"1,keyasint,omitempty"`
	Values [][]byte `cbor:"2,keyasint,omitempty"`
}

// Held is a lease as its holder gives it up. Open: the holder had the file open, at
// an instant of its own clock. Answers and requests may overtake each other: by the
// instants the leader knows whether the file was closed later.
type Held struct {
	Ino  ids.Inode     `cbor:"1,keyasint"`
	Seq  uint64        `cbor:"2,keyasint"`
	Open bool          `cbor:"3,keyasint,omitempty"`
	At   clock.Instant `cbor:"4,keyasint,omitempty"`
}

// ApplyRequest asks for operations to be done, in order, once by (session, Seq).
// Relinquish lists leases of the client's own that it has stopped using.
type ApplyRequest struct {
	Caller
	Seq        uint64      `cbor:"3,keyasint"`
	Acked      uint64      `cbor:"4,keyasint"`
	Ops        []meta.Op   `cbor:"5,keyasint"`
	Relinquish []Held      `cbor:"6,keyasint,omitempty"`
	Want       []ids.Inode `cbor:"7,keyasint,omitempty"` // directories on which a read lease is wanted afterwards
	Open       bool        `cbor:"8,keyasint,omitempty"` // what is created is kept for the client until Acked passes Seq: it opens it
	Judged     *Judged     `cbor:"10,keyasint,omitempty"`
	Keep       []ids.Inode `cbor:"12,keyasint,omitempty"` // directories on which the client keeps its lease for writing: nothing is waited for then
	Own        bool        `cbor:"11,keyasint,omitempty"` // all of it was done at the client, under its leases for writing
	Prompt     bool        `cbor:"9,keyasint,omitempty"`  // the last of several operations is left out if leases have to be waited for: it has no result then
	Stored     uint64      `cbor:"13,keyasint,omitempty"` // as in meta.Command: an error of class BlockTooOld asks for all blocks once more
	Commit     *Commit     `cbor:"14,keyasint,omitempty"` // all or nothing; Ops may be empty, and of the options only Stored counts

	At clock.Instant `cbor:"15,keyasint,omitempty"` // when the client last checked Ops for refused changes; see meta.Command
	// Inherited says that the client's previous process may have sent other operations with the same effect under Seq.
	Inherited bool `cbor:"19,keyasint,omitempty"`

	pins map[ids.Inode]func(clock.Instant) []lease.Effect // at the leader: see leaseManager.pinWriteLease
}

// Judged says by which inodes it was judged who may remove or rename a name: if that leads
// elsewhere the operation is refused with class NameTooOld.
type Judged struct {
	Ino   ids.Inode `cbor:"1,keyasint"`
	ToIno ids.Inode `cbor:"2,keyasint,omitempty"` // of the name that a rename makes; 0: there was none
	// Ctime, unless it is 0, is that of the file that a replacement removes; see guardReplacement.
	Ctime int64 `cbor:"3,keyasint,omitempty"`
}

// ApplyReply gives the results, and leases: on what was created (write), and on
// what was wanted, where nobody is in the way.
type ApplyReply struct {
	Results []meta.Result `cbor:"1,keyasint"`
	Grants  []Grant       `cbor:"2,keyasint,omitempty"`
	Attrs   []meta.Attr   `cbor:"3,keyasint,omitempty"` // of what is granted, as it is under the grant
	Busy    bool          `cbor:"5,keyasint,omitempty"` // with Keep: it would have to wait for leases, so nothing was done by this request
	Born    []uint64      `cbor:"4,keyasint,omitempty"` // with Own: of each inode that was created, Seq of the lease that the client has on it
	Commit  *CommitReply  `cbor:"6,keyasint,omitempty"`
	Packing bool          `cbor:"7,keyasint,omitempty"` // the leader moves inline data to blocks as fast as it comes, also that of busy files
}

// ReleaseRequest gives idle leases back.
type ReleaseRequest struct {
	Caller
	Leases     []Held `cbor:"3,keyasint"`
	Downgraded []Held `cbor:"4,keyasint,omitempty"` // write leases that the client keeps as read leases
}

// ClosedRequest says that the client has closed files for the last time that the
// leader remembered it had open.
type ClosedRequest struct {
	Caller
	Inos  []ids.Inode   `cbor:"3,keyasint"`
	Acked uint64        `cbor:"4,keyasint,omitempty"` // as in ApplyRequest
	At    clock.Instant `cbor:"5,keyasint,omitempty"` // when they were closed, on the client's clock
}

// LockRequest takes, changes or releases a lock (or, with Test, asks who is in
// the way). Wait: answer when it is held, or when the caller's deadline is over.
type LockRequest struct {
	Caller
	Ino  ids.Inode `cbor:"3,keyasint"`
	Lock meta.Lock `cbor:"4,keyasint"`
	Wait bool      `cbor:"5,keyasint,omitempty"`
	Test bool      `cbor:"6,keyasint,omitempty"`
	// With Passes, Lock does not count and no lock is waited for: the one of them is inherited, or
	// with Succeed all are taken from their predecessors. An error of class NotFound says that a lock
	// which this presumes is not held.
	Passes  []meta.Pass `cbor:"7,keyasint,omitempty"`
	Succeed bool        `cbor:"8,keyasint,omitempty"`
	// Reclaim takes Lock over from an earlier server of its domain: see meta.OpReclaim.
	Reclaim bool `cbor:"9,keyasint,omitempty"`
}

// DomainRequest asks for a change of a lock domain on behalf of its server.
type DomainRequest struct {
	Caller
	Change meta.DomainChange `cbor:"3,keyasint"`
}

// DomainReply has the domain's record after the change.
type DomainReply struct {
	Domain meta.Domain `cbor:"1,keyasint"`
	Empty  bool        `cbor:"2,keyasint,omitempty"` // the domain holds no lock in the volume
}

// InodeRequest names an inode.
type InodeRequest struct {
	Caller
	Ino ids.Inode `cbor:"3,keyasint"`
}

// LocksReply has the locks that the log has of the caller's session on an inode.
type LocksReply struct {
	Locks []meta.Lock `cbor:"1,keyasint,omitempty"`
}

// LockReply: nil Conflict means held (or, for Test, free).
type LockReply struct {
	Conflict *meta.Lock `cbor:"1,keyasint,omitempty"`
	// Known says that Locks are all of the inode's. They stay so while the client has the lease for
	// writing, but for what it changes itself.
	Known bool        `cbor:"2,keyasint,omitempty"`
	Locks []meta.Lock `cbor:"3,keyasint,omitempty"`
}

// StatRequest asks for the volume's totals.
type StatRequest struct {
	Caller
	Owner *uint32 `cbor:"3,keyasint,omitempty"` // also asks for this user's
}

// StatReply gives them.
type StatReply struct {
	Inodes uint64 `cbor:"1,keyasint"`
	Bytes  uint64 `cbor:"2,keyasint"`

	Owner quota.Amount  `cbor:"3,keyasint,omitempty"`
	Limit *quota.Amount `cbor:"4,keyasint,omitempty"` // the owner's, only for a client node

	Compacting bool `cbor:"5,keyasint,omitempty"` // the disks are nearly full, and compaction is about to free space
}

// WhereReply says who leads the group, as far as the asked node knows (0: unknown).
type WhereReply struct {
	Leader ids.Node `cbor:"1,keyasint,omitempty"`
}

// FenceRequest asks for the end of a node's session, if that is silent: what was done there
// and is in no log is to be refused for ever. The log says when it is so.
//
// With a Job, the session stays, and success means that the meta.FenceJob is committed.
type FenceRequest struct {
	Caller
	Node ids.Node        `cbor:"3,keyasint"`
	Job  ids.Job         `cbor:"4,keyasint,omitempty"`
	UpTo ids.Incarnation `cbor:"5,keyasint,omitempty"`
}

// CollectRequest asks for another collection after number After: a storing node looks for
// blocks that nothing names. The log says when it has begun.
type CollectRequest struct {
	Caller
	After  uint64 `cbor:"3,keyasint"`
	Urgent bool   `cbor:"4,keyasint,omitempty"` // a write waits for the space
}

// SnapshotRequest asks for a snapshot of the volume. The same name and time make a repeated
// request the same one.
type SnapshotRequest struct {
	Caller
	Name string `cbor:"3,keyasint"`
	Time int64  `cbor:"4,keyasint"` // in nanoseconds since 1970
	// Within is a prepared transaction without operations, for whose end the snapshot does not wait.
	Within *meta.TxID `cbor:"5,keyasint,omitempty"`
}

// SnapshotReply says which it is. What was done on the nodes Without shortly before the request may
// be missing in it.
type SnapshotReply struct {
	Snapshot meta.Snapshot `cbor:"1,keyasint"`
	Without  []ids.Node    `cbor:"2,keyasint,omitempty"`
}

// DropSnapshotRequest gives one up.
type DropSnapshotRequest struct {
	Caller
	Name string `cbor:"3,keyasint"`
}

// RecallRequest asks a client to give up a lease.
type RecallRequest struct {
	Caller
	Ino  ids.Inode `cbor:"4,keyasint"`
	Seq  uint64    `cbor:"5,keyasint"`
	Mode Mode      `cbor:"6,keyasint"` // what another wants; for a change of names it is Write
}

// RecallReply says that it is given up: the kernel's caches are empty, changes
// are committed. Open and At are as in Held.
type RecallReply struct {
	Open bool          `cbor:"1,keyasint,omitempty"`
	At   clock.Instant `cbor:"2,keyasint,omitempty"`
	Done bool          `cbor:"3,keyasint,omitempty"` // in a RecallManyReply: else it is not given up yet
}

// RecallManyRequest asks a client to give up many leases, MaxAttrs at most.
type RecallManyRequest struct {
	Caller
	Recalls []Recall `cbor:"3,keyasint"`
}

// Recall names one, as in RecallRequest.
type Recall struct {
	Ino  ids.Inode `cbor:"1,keyasint"`
	Seq  uint64    `cbor:"2,keyasint"`
	Mode Mode      `cbor:"3,keyasint"`
}

// RecallManyReply answers for each, in order.
type RecallManyReply struct {
	Replies []RecallReply `cbor:"1,keyasint"`
}

// TakeoverRequest comes from a new leader: it knows the session and none of its
// leases, and gives nothing to anybody before the client has named them all. It asks
// for at most Limit inodes (0: for all) after one, in order of their numbers.
//
// Away: the session was not renewed in time, and others were served meanwhile. Leases for
// reading are void, and Losses says what became of those for writing. A client that answers has dropped
// all changes that conflict with Losses and Fences.
type TakeoverRequest struct {
	Caller
	After ids.Inode `cbor:"3,keyasint,omitempty"`
	Limit int       `cbor:"4,keyasint,omitempty"`
	Away  bool      `cbor:"5,keyasint,omitempty"`

	Losses map[meta.Loss][]ids.Inode `cbor:"7,keyasint,omitempty"`
	Fences meta.Fences               `cbor:"8,keyasint"`
	// Reserved says that only successors have caused the Losses.
	Reserved bool `cbor:"9,keyasint,omitempty"`
}

// LossOf returns Losses by inode.
func (q *TakeoverRequest) LossOf() map[ids.Inode]meta.Loss {
	all := losses{}
	for loss, inos := range q.Losses {
		for _, ino := range inos {
			all[ino] = loss
		}
	}
	return all
}

// Reclaimed is a lease that a client holds when a new leader takes over.
type Reclaimed struct {
	Ino  ids.Inode `cbor:"1,keyasint"`
	Mode Mode      `cbor:"2,keyasint"`
	Dir  bool      `cbor:"3,keyasint,omitempty"` // it is a directory, and the lease is for writing
	// Locks says that the client knows the file's locks, and may have changed them.
	Locks bool `cbor:"4,keyasint,omitempty"`
}

// TakeoverReply lists the leases that the client holds and goes on holding, and
// the inodes it has open. Unknown: the client has no such session.
type TakeoverReply struct {
	Open    []ids.Inode `cbor:"1,keyasint,omitempty"`
	Unknown bool        `cbor:"2,keyasint,omitempty"`
	Held    []Reclaimed `cbor:"3,keyasint,omitempty"`
	More    ids.Inode   `cbor:"4,keyasint,omitempty"` // there may be more after this one; 0: there are none
	Sent    uint64      `cbor:"5,keyasint,omitempty"` // the last ApplyRequest.Seq so far: what is in those without an answer may be opened yet

	Refusal Refusal `cbor:"6,keyasint"`
}

// Refusal says that a returning client has dropped the changes of some jobs.
type Refusal struct {
	At     clock.Instant `cbor:"1,keyasint,omitempty"` // earlier requests may still contain them
	Unlock []ids.Inode   `cbor:"2,keyasint,omitempty"` // files on which the session's locks end
}

// Empty is a reply with nothing to say.
type Empty struct{}
