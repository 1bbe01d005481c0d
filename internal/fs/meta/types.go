package meta

import (
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
)

// Limits of names and sizes.
const (
	MaxName    = 255       // bytes of one name
	MaxTarget  = 4095      // bytes of a symbolic link's target
	MaxFile    = 1 << 50   // bytes of one file
	MaxXattr   = 64 << 10  // bytes of one extended attribute's value
	MaxLink    = 65000     // hard links of one inode
	MaxInline  = 32 << 10  // bytes an extent may carry itself, inside the log
	MaxOps     = 16384     // operations in one batch
	MaxFolds   = 4096      // files or pieces of them that one command moves to blocks
	MaxBatch   = 900 << 10 // bytes of one encoded command
	MaxListing = 1024      // entries in one page of a listing
)

// Names that mounts give a meaning of their own.
const (
	ProcName      = "@"         // in the root of all volumes
	SnapshotsName = ".snapshot" // in the root of each volume
)

// NoInode is no inode's number. An operation that presumes it for a name finds
// nothing there, or is refused with class NameTooOld.
const NoInode ids.Inode = 1<<64 - 1

// Attr is what stat shows, and the version by which caches and preconditions
// compare. Times are nanoseconds since 1970; they are data, never compared with
// a clock. Mode holds the S_IFMT bits too.
type Attr struct {
	Ino     ids.Inode `cbor:"1,keyasint"`
	Mode    uint32    `cbor:"2,keyasint"`
	Nlink   uint32    `cbor:"3,keyasint"`
	Uid     uint32    `cbor:"4,keyasint"`
	Gid     uint32    `cbor:"5,keyasint"`
	Rdev    uint32    `cbor:"6,keyasint,omitempty"`
	Size    uint64    `cbor:"7,keyasint"` // bytes; of a symlink: length of its target; of a directory: number of entries
	Alloc   uint64    `cbor:"8,keyasint"` // bytes covered by extents (st_blocks*512)
	Atime   int64     `cbor:"9,keyasint"`
	Mtime   int64     `cbor:"10,keyasint"` // strictly greater after each change of data
	Ctime   int64     `cbor:"11,keyasint"` // strictly greater after each change
	Btime   int64     `cbor:"12,keyasint"`
	Version uint64    `cbor:"13,keyasint"`           // one more at every change of anything of this inode
	Parent  ids.Inode `cbor:"14,keyasint,omitempty"` // of a directory: the directory it is in

	// Volume makes a directory a mount entry: the root of that volume stands in its
	// place, and nothing can be put into it.
	Volume ids.Volume `cbor:"15,keyasint,omitempty"`

	// TxCtime is the ctime at which a transaction last changed the content of a file that it did not create.
	TxCtime int64 `cbor:"16,keyasint,omitempty"`
}

// Extent says where Len bytes from Off of a file are. Exactly one of three:
// Data holds them; Block names the block that holds them from byte From on; or
// neither, which reads as zeros (a hole). Extents of a file never overlap.
// This is the format in the log and in the state; it is final.
type Extent struct {
	Off   uint64         `cbor:"1,keyasint"`
	Len   uint32         `cbor:"2,keyasint"`
	Data  []byte         `cbor:"3,keyasint,omitempty"`
	Block *ids.BlockName `cbor:"4,keyasint,omitempty"`
	From  uint32         `cbor:"5,keyasint,omitempty"`
}

// Hole reports whether e reads as zeros.
func (e *Extent) Hole() bool { return e.Data == nil && e.Block == nil }

// Dirent is one entry of a directory.
type Dirent struct {
	Name string    `cbor:"1,keyasint"`
	Ino  ids.Inode `cbor:"2,keyasint"`
	Mode uint32    `cbor:"3,keyasint"` // S_IFMT bits only
}

// OpKind says what an operation does.
type OpKind uint8

// The operations of the log. The numbers are on disk: append only.
const (
	OpCreate      OpKind = 1 // file, directory, symlink, fifo, socket, device, O_TMPFILE
	OpUnlink      OpKind = 2 // a name that is not a directory
	OpRmdir       OpKind = 3
	OpRename      OpKind = 4
	OpLink        OpKind = 5
	OpSetAttr     OpKind = 6
	OpWrite       OpKind = 7 // put extents, move the size up, set mtime and ctime
	OpSetXattr    OpKind = 8
	OpRemoveXattr OpKind = 9
	OpDrop        OpKind = 10 // this session closed an unlinked inode for the last time
	OpPunch       OpKind = 11 // [Off, Off+Len) reads as zeros; the size stays
	OpSetLock     OpKind = 12 // take, change, or release a lock
	OpRetire      OpKind = 13 // the volume takes no new files any more, for it is being deleted
	OpAccess      OpKind = 14 // a program has read Ino at Atime: no change of it
	OpReserve     OpKind = 15 // Len numbers, from the result's Ino on, are for inodes that this session makes
	OpInherit     OpKind = 16 // this session takes the lock of its one Pass, beside the predecessor
	OpSucceed     OpKind = 17 // the predecessors of Passes lose the locks that this session has inherited
	OpKeep        OpKind = 18 // this session has opened an inode that may have no name: it keeps it too
	OpReclaim     OpKind = 19 // OpSetLock for a range that the owner already holds in its domain
)

// SetAttr's mask.
const (
	SetMode = 1 << iota
	SetUid
	SetGid
	SetSize
	SetAtime
	SetMtime
	SetCtime
	KillPriv   // clear set-ID bits by the rule of ModeAfterWrite
	KillSetgid // with KillPriv: the writer is not in the file's group
)

// Rename's flags, as in renameat2(2).
const (
	RenameNoReplace = 1
	RenameExchange  = 2
	RenameWhiteout  = 4 // leaves a device 0:0 of Uid and Gid, which hides the name in a lower layer of an overlay
)

// Create's flags.
const (
	CreateTmpfile = 1 // no name: nlink 0, kept for the creating session (O_TMPFILE)
)

// Retire's flags.
const (
	RetireForce = 1 // also with files in it
)

// Op is one record of the modification log: an operation with what it presumes.
// Fields not used by its kind are zero.
type Op struct {
	Kind   OpKind    `cbor:"1,keyasint"`
	Ino    ids.Inode `cbor:"2,keyasint,omitempty"` // the file acted on; for names: the child presumed (0: not presumed); Create: its number, reserved before (0: the volume chooses)
	Parent ids.Inode `cbor:"3,keyasint,omitempty"` // the directory of Name
	Name   string    `cbor:"4,keyasint,omitempty"`

	// Rename: from (Parent, Name, Ino) to these. ToIno is the child presumed at
	// the destination (0: none there).
	ToParent ids.Inode `cbor:"5,keyasint,omitempty"`
	ToName   string    `cbor:"6,keyasint,omitempty"`
	ToIno    ids.Inode `cbor:"7,keyasint,omitempty"`
	Flags    uint32    `cbor:"8,keyasint,omitempty"`

	// Create, SetAttr
	Mask   uint32 `cbor:"9,keyasint,omitempty"`
	Mode   uint32 `cbor:"10,keyasint,omitempty"`
	Uid    uint32 `cbor:"11,keyasint,omitempty"`
	Gid    uint32 `cbor:"12,keyasint,omitempty"`
	Rdev   uint32 `cbor:"13,keyasint,omitempty"`
	Target string `cbor:"14,keyasint,omitempty"` // symlink
	Size   uint64 `cbor:"15,keyasint,omitempty"` // SetAttr: new size. Write: size is at least this afterwards
	Atime  int64  `cbor:"16,keyasint,omitempty"`
	Mtime  int64  `cbor:"17,keyasint,omitempty"`

	// Write, Punch
	Extents []Extent `cbor:"18,keyasint,omitempty"`
	Off     uint64   `cbor:"19,keyasint,omitempty"`
	Len     uint64   `cbor:"20,keyasint,omitempty"` // of OpSetLock: how many locks the file has, for journal.Cost alone

	// Xattr: Name is the attribute's name; Flags 1 create only, 2 replace only. With
	// an access list, which sets the mode too, Mask KillPriv clears set-group-id.
	Value []byte `cbor:"21,keyasint,omitempty"`

	// Time of the operation at its client; what it changes is stamped so.
	Time int64 `cbor:"22,keyasint,omitempty"`

	// Keep lists the sessions that have Ino (Unlink, Rmdir: the child; Rename:
	// the replaced child, ToIno) open: they keep it when its last name goes.
	Keep []ids.Session `cbor:"23,keyasint,omitempty"`

	// SetLock, Reclaim
	Lock *Lock `cbor:"24,keyasint,omitempty"`

	// Create: the directory is a mount entry of this volume. Rmdir: it is to be one;
	// without this a mount entry cannot be removed.
	Volume ids.Volume `cbor:"25,keyasint,omitempty"`

	// Create: what the mode is to lose if the directory has no default access list.
	Umask uint32 `cbor:"26,keyasint,omitempty"`

	// Inherit, Succeed
	Passes []Pass `cbor:"27,keyasint,omitempty"`
}

// Dirs returns the directories whose entries the operation changes.
func (op *Op) Dirs() []ids.Inode {
	switch op.Kind {
	case OpCreate, OpUnlink, OpRmdir, OpLink:
		if op.Flags&CreateTmpfile != 0 && op.Kind == OpCreate {
			return nil
		}
		return []ids.Inode{op.Parent}
	case OpRename:
		if op.ToParent != op.Parent {
			return []ids.Inode{op.Parent, op.ToParent}
		}
		return []ids.Inode{op.Parent}
	}
	return nil
}

// Unnames returns the inode from which the operation takes a name, as far as it says; else 0.
func (op *Op) Unnames() ids.Inode {
	switch op.Kind {
	case OpUnlink, OpRmdir:
		return op.Ino
	case OpRename:
		return op.ToIno
	}
	return 0
}

// LockKind tells the two name spaces of locks apart.
type LockKind uint8

// The kinds.
const (
	LockPosix LockKind = 1 // fcntl and OFD: ranges
	LockFlock LockKind = 2 // flock: the whole file
)

// Lock is a range of a file held, or asked for, by an owner inside a session or a domain.
type Lock struct {
	Kind    LockKind    `cbor:"1,keyasint"`
	Session ids.Session `cbor:"2,keyasint,omitempty"` // filled in by apply
	Owner   uint64      `cbor:"3,keyasint"`           // the kernel's lock owner; unique within the session
	Start   uint64      `cbor:"4,keyasint"`
	End     uint64      `cbor:"5,keyasint"` // inclusive; 1<<63-1 to the end of the file
	Type    uint32      `cbor:"6,keyasint"` // F_RDLCK, F_WRLCK, F_UNLCK
	Pid     uint32      `cbor:"7,keyasint,omitempty"`
	Heir    ids.Session `cbor:"8,keyasint,omitempty"` // the last that took this very lock beside it; filled in by apply

	// A lock with a Domain has no Session. Server is the domain's server that took or reclaimed it.
	Domain uint64 `cbor:"9,keyasint,omitempty"`
	Server uint64 `cbor:"10,keyasint,omitempty"`

	// Job is the job whose fence would stop the holder, NoJob, or 0 if that is unknown.
	Job ids.Job `cbor:"15,keyasint,omitempty"`
}

// Pass is a lock on its way to the copy of a process that moves to another node.
type Pass struct {
	From  Lock   `cbor:"1,keyasint"` // the predecessor's, as the volume has it; Pid and Heir do not count
	Owner uint64 `cbor:"2,keyasint"` // the successor, in the session of the command
	Pid   uint32 `cbor:"3,keyasint,omitempty"`
}

// Result is what one operation did. Err zero means it was done.
type Result struct {
	Err   uint8       `cbor:"1,keyasint,omitempty"` // an errs.Class
	Why   string      `cbor:"2,keyasint,omitempty"`
	Ino   ids.Inode   `cbor:"3,keyasint,omitempty"` // created, linked, removed (the child), renamed inode
	Attrs []Attr      `cbor:"4,keyasint,omitempty"` // all inodes touched that still exist, the one acted on first
	Gone  []ids.Inode `cbor:"5,keyasint,omitempty"` // inodes that ceased to exist
	Lock  *Lock       `cbor:"6,keyasint,omitempty"` // SetLock refused: the lock in the way
}

// AttrOf returns the attributes of an inode among the result's; nil if they are not.
func (r *Result) AttrOf(ino ids.Inode) *Attr {
	for i := range r.Attrs {
		if r.Attrs[i].Ino == ino {
			return &r.Attrs[i]
		}
	}
	return nil
}

// Command is one entry of a volume's log. Exactly one of Open, End, Ops, Barrier, Reach,
// Away, Back, Collect, Snapshot, DropSnapshot, Fold, Relocate, Domain, Tx, Take, FenceJob, Index, Mirror.
type Command struct {
	Open *OpenSession `cbor:"1,keyasint,omitempty"`
	End  ids.Session  `cbor:"2,keyasint,omitempty"`
	// Ops are done in order, all of them: a refused one changes nothing and does
	// not stop those after it. They are done exactly once by (Session, Seq); a
	// repeated command gets the first one's results. Results of sequence numbers
	// below Acked are forgotten. Sequence number 0 is for operations that may be
	// done twice (locks, OpDrop): they are not remembered.
	Session ids.Session `cbor:"3,keyasint,omitempty"`
	Seq     uint64      `cbor:"4,keyasint,omitempty"`
	Acked   uint64      `cbor:"5,keyasint,omitempty"`
	Ops     []Op        `cbor:"6,keyasint,omitempty"`
	Barrier bool        `cbor:"7,keyasint,omitempty"` // changes nothing; a new leader's first entry
	Reach   *Reach      `cbor:"8,keyasint,omitempty"`
	// Rules says by which rules the command is done: the Rules of the program that
	// proposed it. So an old entry means on every replica what it meant when it was new.
	Rules uint8 `cbor:"9,keyasint,omitempty"`
	// Away says that a session was not renewed in time. Until Back it keeps what it has, but
	// for what was taken, and does nothing: its operations are refused with class Busy.
	Away *Away       `cbor:"10,keyasint,omitempty"`
	Back ids.Session `cbor:"11,keyasint,omitempty"`
	// Collect says that a storing node looks for blocks that nothing names. It is the number
	// of this collection: if the last one's was another than the one before, nothing is done.
	Collect uint64 `cbor:"12,keyasint,omitempty"`
	// Stored is the last collection that the author of Ops or Fold had heard of before it stored the
	// first of the blocks that they name. After StoredFor more it is refused with class
	// BlockTooOld, for they may be gone. So is a number that the volume has not reached.
	Stored uint64 `cbor:"13,keyasint,omitempty"`
	// Snapshot keeps the volume as it is now, under a name.
	Snapshot *TakeSnapshot `cbor:"14,keyasint,omitempty"`
	// DropSnapshot gives the snapshot of that name up. It is not listed any more, and goes
	// step by step: the same command is sent again while Results say that there is More.
	DropSnapshot string `cbor:"15,keyasint,omitempty"`
	// Fold moves content that came with the log, and lies inside the state, to blocks. Nobody can tell:
	// bytes and attributes stay as they are. What was changed meanwhile is left out.
	Fold []Fold `cbor:"16,keyasint,omitempty"`
	// Brief has the results of Ops tell an inode's attributes only once, with the last operation that
	// touches it; and with each that moves a directory. Every replica stores the results.
	Brief bool `cbor:"17,keyasint,omitempty"`
	// Relocate points extents at other blocks with the same bytes. Contents and attributes do not change.
	Relocate *Relocate `cbor:"18,keyasint,omitempty"`
	// Domain changes who serves a lock domain, or releases its locks.
	Domain *DomainChange `cbor:"19,keyasint,omitempty"`
	// Atomic applies Ops, which may be empty, only if all Guards hold and no operation is refused.
	// Otherwise the results have Aborted and no Ops.
	Atomic bool    `cbor:"20,keyasint,omitempty"`
	Guards []Guard `cbor:"21,keyasint,omitempty"`
	// Number, unless 0, is stored for the session's node if the atomic command is applied.
	Number uint64 `cbor:"22,keyasint,omitempty"`
	// Fence aborts the session's atomic commands that have a lower Seq and arrive after this one.
	Fence bool `cbor:"23,keyasint,omitempty"`
	// Tx is a step of a transaction.
	Tx       *TxCommand `cbor:"24,keyasint,omitempty"`
	Take     *Take      `cbor:"25,keyasint,omitempty"`
	FenceJob *FenceJob  `cbor:"26,keyasint,omitempty"`
	// Heard, with Open or Back, is the Index of the Fences that the node has enforced. If there are later ones, the
	// command only returns them.
	Heard uint64 `cbor:"27,keyasint,omitempty"`
	// At is an instant of the client's clock. With Back, it is when the client refused a job's changes. Numbered Ops
	// with an earlier one may contain such changes, and are refused with class Busy.
	At int64 `cbor:"28,keyasint,omitempty"`
	// User limits Ops to this user's rights. The leader sets it for the sessions of client nodes.
	User *User `cbor:"30,keyasint,omitempty"`
	// Index maintains the keys that are derived from the others.
	Index *IndexCommand `cbor:"40,keyasint,omitempty"`
	// Era is voters.Era of the leader's term. The first command of an era raises the collection number beyond all
	// that the history which a recovery has discarded may have reached, so that writers store their blocks again.
	Era uint32 `cbor:"41,keyasint,omitempty"`
	// Mirror begins, advances or ends the volume's time as a mirror.
	Mirror *MirrorChange `cbor:"42,keyasint,omitempty"`
}

// Fold says that the block of Extent has the bytes that the file has there, in its Version. There are
// MaxFolds in a command at most.
type Fold struct {
	Ino     ids.Inode `cbor:"1,keyasint"`
	Version uint64    `cbor:"2,keyasint"`
	Extent  Extent    `cbor:"3,keyasint"`
}

// TakeSnapshot says which snapshot to take.
type TakeSnapshot struct {
	Name string `cbor:"1,keyasint"` // as a file's; no other snapshot has it
	Time int64  `cbor:"2,keyasint"` // in nanoseconds since 1970; it is data
}

// MaxSnapshots is how many a volume has at most, those included that are being dropped. A year of hourly, daily and
// monthly snapshots is 9,162.
const MaxSnapshots = 10_000

// maxUnindexedSnapshots is the limit of rules without an index.
const maxUnindexedSnapshots = 64

// StoredFor is how many collections a block outlives, though nothing names it yet.
const StoredFor = 2

// Away is where the leases of a session are that is away, and on which inodes within it
// has lost them to others. It stands until the next one of that session.
type Away struct {
	Session ids.Session `cbor:"1,keyasint"`
	Leases  lease.Reach `cbor:"2,keyasint"`
	Taken   []ids.Inode `cbor:"3,keyasint,omitempty"` // of rules 1 and 2; see Take
}

// MaxTaken is how many there may be.
const MaxTaken = 256

// MaxReserved is how many numbers of inodes one operation reserves at most.
const MaxReserved = 1 << 16

// Rules are today's: whatever makes an operation do something else than before adds
// one, and the old way stays for entries with lower Rules. So does the version of the protocols
// (package rpc): a replica of an older program would refuse what the others do. 0 are those of
// the first release; 2 add lock domains, atomic commands, transactions, the users of client nodes and the boundary of ImagesName.
// 3 add Attr.TxCtime, Take, FenceJob, KillSetgid, TxKeep, Era, mirrors and the index. 4 count overhead, and bound the locks that
// any node's unlocks leave.
const Rules = 4

// Rules05 are those of release 0.5, which a leader proposes until the upgrade is finalized.
const Rules05 = 3

// Reach says where the leases of one session can be, that of the leader's own
// node. It stands until the next command that says so, of whatever session.
type Reach struct {
	Session ids.Session `cbor:"1,keyasint,omitempty"` // 0: of none
	Leases  lease.Reach `cbor:"2,keyasint"`
}

// OpenSession opens a session for a node; the log index becomes its id. An open
// session of the same node ends first. Nonce makes a repeated open the same one.
type OpenSession struct {
	Node  ids.Node `cbor:"1,keyasint"`
	Nonce uint64   `cbor:"2,keyasint"`
	UID   uint32   `cbor:"3,keyasint,omitempty"` // the user of a client node; 0 for a trusted node
}

// SessionInfo is one open session.
type SessionInfo struct {
	ID   ids.Session `cbor:"1,keyasint"`
	Node ids.Node    `cbor:"2,keyasint"`
	Away *Away       `cbor:"3,keyasint,omitempty"` // nil: it is not
	UID  uint32      `cbor:"4,keyasint,omitempty"` // as in OpenSession
}

// Results answers a Command.
type Results struct {
	Session ids.Session `cbor:"1,keyasint,omitempty"` // Open
	Err     uint8       `cbor:"2,keyasint,omitempty"` // the command as a whole was refused (Stale: its session has ended)
	Why     string      `cbor:"3,keyasint,omitempty"`
	Ops     []Result    `cbor:"4,keyasint,omitempty"`
	Index   uint64      `cbor:"5,keyasint,omitempty"` // log index at which it was applied
	// More: the same command is to be sent again. DropSnapshot: something of it is left. Ops: none
	// of them is done yet, for what a snapshot has of their files is being kept first.
	More bool `cbor:"6,keyasint,omitempty"`
	// Domain is the record that a DomainChange has left.
	Domain *Domain `cbor:"7,keyasint,omitempty"`
	// Aborted says why an atomic command changed nothing. Unlike Err, it is final: a retry gets the same answer.
	Aborted *Result `cbor:"8,keyasint,omitempty"`
	// Number is the node's stored Command.Number after an atomic command was applied.
	Number uint64 `cbor:"9,keyasint,omitempty"`
	// Fences are set if Open or Back had no effect: see Command.Heard.
	Fences *Fences `cbor:"10,keyasint,omitempty"`
	// Fingerprint is that of the operations that have results, if the command has a User.
	Fingerprint []byte `cbor:"20,keyasint,omitempty"`
	// Work is what a command with a User has cost beyond its size: see maxClientWork. It is not stored.
	Work int `cbor:"-"`
	// Due is what the leader has to do after the command. It is not stored.
	Due Chores `cbor:"-"`
	// Inline is where the command has put inline data, in a volume with an index. It is not stored.
	Inline []InlineWrite `cbor:"-"`
}
