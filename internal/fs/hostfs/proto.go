package hostfs

import (
	"context"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// What nodes ask of each other: request -> answer. Contents are the data beside both.
const (
	methodDo   = "disk.do"
	methodRead = "disk.read" // the same; its answers are large
)

// contents is how many reads and writes a node has in hand at another's disk. They take
// the lane of the volumes' blocks (package rpc), where a disk that hangs must leave room.
// The other refuses beyond twice that: a caller that gave up makes room at its end first.
const contents = 4

// RPC is what this package uses of the node's endpoint (package rpc).
type RPC interface {
	Handle(method string, h func(ctx context.Context, from ids.Node, req []byte, data []byte) (resp any, respData []byte, err error))
	Bulk(methods ...string)
	OnPeer(f func(n ids.Node, up bool))
	Keep(f func() []ids.Node)
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) (respData []byte, err error)
}

// op says what is to be done.
type op uint8

// The operations. Append only: the numbers are on the wire.
const (
	opStat op = iota + 1
	opLookup
	opSetAttr
	opCreate
	opMknod
	opMkdir
	opSymlink
	opLink
	opUnlink
	opRmdir
	opRename
	opReadlink
	opOpen
	opRead
	opWrite
	opSync
	opClose
	opAllocate
	opSeek
	opList
	opGetXattr
	opSetXattr
	opListXattr
	opRemoveXattr
	opChanges
	opStatFS
	opLock
	opTestLock
)

// identity tells what is at a path from what was there before, also if that had the same number.
type identity struct {
	Mount uint64 `cbor:"1,keyasint"`
	Dev   uint64 `cbor:"2,keyasint"`
	Ino   uint64 `cbor:"3,keyasint"`
	Type  uint32 `cbor:"4,keyasint"` // S_IFMT bits
	// Born is when it was made, in nanoseconds since 1970; 0 if that is not kept, and of
	// directories: on overlayfs, to make something in one may change it.
	Born int64 `cbor:"5,keyasint,omitempty"`
}

// top is the path of a disk's root.
const top = "."

// place names something on a disk.
type place struct {
	Path string   `cbor:"1,keyasint"`           // below the root
	Is   identity `cbor:"2,keyasint"`           // what it must be; nothing: whatever is there
	Open uint64   `cbor:"3,keyasint,omitempty"` // the handle by which it is open, if it is
}

// content reports whether what a file has is sent.
func (o op) content() bool { return o == opRead || o == opWrite }

// onHandle reports whether it is done with an open file.
func (q *request) onHandle() bool {
	o := q.Op
	return o.content() || o == opAllocate || o == opSeek || o == opTestLock || (o == opSync || o == opSetAttr) && q.Handle != 0
}

// repeatable reports whether it does no harm to ask again when the answer was lost.
func (q *request) repeatable() bool {
	switch q.Op {
	case opStat, opLookup, opReadlink, opOpen, opRead, opSync, opSeek, opList, opGetXattr, opListXattr, opStatFS, opTestLock:
		return true
	}
	return q.Op == opWrite && q.Flags&unix.O_APPEND == 0
}

type request struct {
	Op    op     `cbor:"1,keyasint"`
	Guest uint64 `cbor:"2,keyasint"`
	At    place  `cbor:"3,keyasint"`           // what something is done with, or the directory of Name
	Name  string `cbor:"4,keyasint,omitempty"` // in At; of an extended attribute
	To    place  `cbor:"5,keyasint,omitempty"` // the other directory of a rename; what gets another name by a link
	New   string `cbor:"6,keyasint,omitempty"` // the other name of a rename; a symbolic link's target

	Handle uint64 `cbor:"7,keyasint,omitempty"` // of an open file; whoever opens one chooses it
	Flags  uint32 `cbor:"8,keyasint,omitempty"` // of the system call
	Mode   uint32 `cbor:"9,keyasint,omitempty"`
	Umask  uint32 `cbor:"10,keyasint,omitempty"`
	GID    uint32 `cbor:"11,keyasint,omitempty"` // of what is created
	Off    uint64 `cbor:"12,keyasint,omitempty"`
	Size   uint64 `cbor:"13,keyasint,omitempty"`

	Set  *vfs.SetAttr `cbor:"14,keyasint,omitempty"`
	Kill bool         `cbor:"15,keyasint,omitempty"` // clear set-id bits

	// Of views.
	As    *idmap.IDs `cbor:"16,keyasint,omitempty"` // with whose rights
	Since moment     `cbor:"17,keyasint,omitzero"`  // of opChanges; else the server's, before it began
	Wait  bool       `cbor:"18,keyasint,omitempty"` // for a change
	Lock  *meta.Lock `cbor:"19,keyasint,omitempty"`
	Now   bool       `cbor:"20,keyasint,omitempty"` // the times of Set are about the present, which who may write may set
	Seq   sequence   `cbor:"21,keyasint,omitzero"`
	// Boot is set by a strict view; a node in another boot does nothing for it. Its opChanges has the view's own Handle.
	Boot uint64 `cbor:"22,keyasint,omitempty"`
	// Sums has the checksums that the blocks of a write-back had when the view last read or wrote them (mappings.go).
	Sums []uint32 `cbor:"23,keyasint,omitempty"`
}

type answer struct {
	Errno uint32    `cbor:"1,keyasint,omitempty"` // of the system call; the rest is missing then
	Attr  meta.Attr `cbor:"2,keyasint,omitzero"`  // its Ino is the asking node's affair
	Is    identity  `cbor:"3,keyasint,omitzero"`
	N     uint64    `cbor:"4,keyasint,omitempty"` // bytes written, or an offset
	Text  []string  `cbor:"5,keyasint,omitempty"` // a target; names of attributes
	List  []entry   `cbor:"6,keyasint,omitempty"` // of a directory, the next part
	End   bool      `cbor:"7,keyasint,omitempty"` // that was the last; of opChanges: they are not known

	// For views.
	At       moment      `cbor:"8,keyasint,omitzero"`   // what has changed before it is in the answer
	Watch    int32       `cbor:"9,keyasint,omitempty"`  // by which changes of what Attr describes are told; 0: they are not
	DirWatch int32       `cbor:"10,keyasint,omitempty"` // the same of the directory of a lookup, also if it has no such name
	Changes  []change    `cbor:"11,keyasint,omitempty"`
	Space    *vfs.StatFS `cbor:"12,keyasint,omitempty"`
	Lock     *meta.Lock  `cbor:"13,keyasint,omitempty"`
	Session  uint64      `cbor:"14,keyasint,omitempty"` // changes when the server has forgotten the guest
	Rebooted bool        `cbor:"15,keyasint,omitempty"` // the node's boot is not request.Boot
	Paused   bool        `cbor:"16,keyasint,omitempty"` // the daemon is about to be replaced, and has done nothing for the strict view
	Unserved string      `cbor:"17,keyasint,omitempty"` // the foreign mount in which a strict view has looked for files

	Overwrote bool `cbor:"18,keyasint,omitempty"` // a block did not match request.Sums
}

type entry struct {
	Name string `cbor:"1,keyasint"`
	Type uint32 `cbor:"2,keyasint"` // S_IFMT bits
}

// Access says who besides root may enter a node's disk, to look: there owners and modes
// decide, as on that node.
type Access struct {
	GID  uint32 `json:"gid"`
	Mode uint32 `json:"mode"` // permission bits, without those to write
}
