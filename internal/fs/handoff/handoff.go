// Package handoff defines what a migrating job carries to another node: its descriptors of files in
// the shared file system and the locks held through them. It contains only types, so that the job
// agent and the file system client need not import each other.
package handoff

import "github.com/unum-os/unum/internal/base/ids"

// Descriptor is a process's descriptor of a file in the tree.
type Descriptor struct {
	PID int       `cbor:"1,keyasint"` // in the daemon's pid namespace
	FD  int       `cbor:"2,keyasint"`
	Ino ids.Inode `cbor:"3,keyasint"` // as /proc/PID/fdinfo says "ino:"
}

// Kind says by which call a lock is taken, and so whose it is.
type Kind uint8

// The kinds of locks. The numbers travel between nodes.
const (
	Posix Kind = iota // fcntl F_SETLK: the process's
	Flock             // flock: the open file's
	OFD               // fcntl F_OFD_SETLK: the open file's
)

// Lock is a lock that is held through a Descriptor. It travels between nodes.
type Lock struct {
	Descriptor `cbor:"1,keyasint"`
	Kind       Kind   `cbor:"2,keyasint"`
	Write      bool   `cbor:"3,keyasint"`
	Start      uint64 `cbor:"4,keyasint"`
	End        uint64 `cbor:"5,keyasint"` // inclusive; 1<<63-1: to the end
	// Session and Owner name the holder in the volume's log.
	Session ids.Session `cbor:"6,keyasint"`
	Owner   uint64      `cbor:"7,keyasint"`
}
