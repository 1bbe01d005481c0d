package server

import (
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

// UntrustedPrefix begins the methods that client nodes may call. The rest of the name is a method of the leader,
// with the same request and reply. The call's data is an Envelope.
const UntrustedPrefix = "untrusted."

// Methods that exist only with UntrustedPrefix. They need a session, but not its number.
const (
	MethodGet     = "vice.get"     // GetRequest -> GetReply
	MethodPut     = "vice.put"     // PutRequest -> PutReply
	MethodReclaim = "vice.reclaim" // ReclaimRequest -> the free bytes, as a uint64
)

// MaxOwnXattr bounds the value of an extended attribute that a client sets in its cache, in bytes.
const MaxOwnXattr = 4 << 10

// Envelope accompanies every request of a client node.
type Envelope struct {
	Proof   principal.Proof `cbor:"1,keyasint"`
	Tickets []Ticket        `cbor:"2,keyasint,omitempty"` // for the blocks that an ApplyRequest names
}

// Status is what a client node needs to refuse a change before it caches it. It is the data of the replies to
// MethodOpen, MethodRenew and MethodApply.
type Status struct {
	User meta.User `cbor:"1,keyasint"`
	Free uint64    `cbor:"2,keyasint"` // bytes that the storage nodes can still take

	Quota   quota.Amount `cbor:"3,keyasint,omitempty"` // the volume's
	PerUser bool         `cbor:"4,keyasint,omitempty"` // owners may have quotas, which StatReply tells

	ReadOnly bool `cbor:"5,keyasint,omitempty"`
}

// Ticket proves that a user has uploaded a block from a node to a volume. Only storage nodes can read it.
type Ticket []byte

// MinPiece is the least Len, in bytes, of the requests with which a client downloads a whole extent.
const MinPiece = 32 << 10

// GetRequest asks for up to Len bytes, from byte From on, of the extent that holds byte Off of a file. An error of
// class NotFound means that the extent there does not have the alias Name, or is stored nowhere. A From
// outside the extent is refused.
type GetRequest struct {
	Caller
	Ino  ids.Inode     `cbor:"3,keyasint"`
	Off  uint64        `cbor:"4,keyasint"`
	Name ids.BlockName `cbor:"5,keyasint"`
	From uint32        `cbor:"6,keyasint,omitempty"`
	Len  uint32        `cbor:"7,keyasint"`
}

// GetReply has the bytes, and the size of the whole extent.
type GetReply struct {
	Data []byte `cbor:"1,keyasint"`
	Size uint32 `cbor:"2,keyasint"`
}

// PutRequest uploads a piece of a block. With Ticket it stores that block again instead, or fails with class
// NotFound.
type PutRequest struct {
	Caller
	Sum    [32]byte `cbor:"3,keyasint"` // SHA-256 of the whole block
	Size   uint32   `cbor:"4,keyasint"`
	From   uint32   `cbor:"5,keyasint,omitempty"`
	Data   []byte   `cbor:"6,keyasint,omitempty"`
	Ticket Ticket   `cbor:"7,keyasint,omitempty"`
}

// PutReply has a Ticket once the block is durable. Until then, Next is the first byte that the leader lacks.
type PutReply struct {
	Next   uint32        `cbor:"1,keyasint,omitempty"`
	Name   ids.BlockName `cbor:"2,keyasint"` // the alias
	Ticket Ticket        `cbor:"3,keyasint,omitempty"`
	Took   time.Duration `cbor:"4,keyasint,omitempty"` // the time for storing, which says nothing about the link
}

// ReclaimRequest asks the storage nodes to collect garbage if they lack Need bytes.
type ReclaimRequest struct {
	Caller
	Need uint64 `cbor:"3,keyasint"`
}
