package change

import (
	"encoding/binary"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Kind says what has happened.
type Kind uint8

// The kinds. The numbers are on the wire.
const (
	Create Kind = iota + 1
	Link
	Remove
	Move
	Modify
	Attrib
	Close // of a handle that was open for writing
)

// Transient is the lock owner with which a gateway releases a handle that it has opened for a single request. That is no
// Close, because the writer has not finished.
const Transient = 1

// ChangesNames reports whether events of this kind add or remove a name.
func (k Kind) ChangesNames() bool { return k <= Move }

// Event is one change of the inode Ino, which has or had the name Name in Dir. A directory that is unknown, or hidden
// from the receiver, is 0 and has no name.
type Event struct {
	Kind   Kind
	IsDir  bool
	Local  bool // the kernel of the node that holds the event has already raised it
	Linked bool // of a Remove: the file has another name
	At     clock.Instant

	Ino, Dir ids.Inode
	Name     string

	// Of a Move:
	ToDir, Replaced ids.Inode
	ToName          string

	Mtime, Ctime int64 // of Ino afterwards; 0 if unknown

	raised raising // Merge sets it; it is not encoded
}

// Describe copies an inode's type and times. a may be nil.
func (e *Event) Describe(a *meta.Attr) {
	if a != nil {
		e.IsDir, e.Mtime, e.Ctime = a.Mode&syscall.S_IFMT == syscall.S_IFDIR, a.Mtime, a.Ctime
		e.Linked = e.Kind == Remove && !e.IsDir && a.Nlink > 0
	}
}

// NewDir returns the directory that the event has given a name, and the directory of that name. Otherwise both are 0.
func (e *Event) NewDir() (dir, parent ids.Inode) {
	switch {
	case e.IsDir && e.Kind == Create:
		return e.Ino, e.Dir
	case e.IsDir && e.Kind == Move:
		return e.Ino, e.ToDir
	}
	return 0, 0
}

func (e *Event) inodes() [4]ids.Inode { return [...]ids.Inode{e.Ino, e.Dir, e.ToDir, e.Replaced} }

// nameless reports whether only the receiver can tell where the event's file is.
func (e *Event) nameless() bool { return e.Dir == 0 && !e.Kind.ChangesNames() }

// The first byte of an encoded event holds these flags and its kind.
const (
	flagLinked = 1 << 5 // Event.Linked
	flagDir    = 1 << 6 // Event.IsDir
	flagLocal  = 1 << 7 // Event.Local
)

// Append encodes an event at the end of b. CBOR would cost a writer several times as much.
func Append(b []byte, e *Event) []byte {
	head := byte(e.Kind)
	if e.IsDir {
		head |= flagDir
	}
	if e.Local {
		head |= flagLocal
	}
	if e.Linked {
		head |= flagLinked
	}
	b = append(b, head)
	for _, n := range [...]uint64{uint64(e.At), uint64(e.Ino), uint64(e.Dir), uint64(e.ToDir), uint64(e.Replaced),
		uint64(e.Ctime), uint64(e.Ctime - e.Mtime), uint64(len(e.Name)), uint64(len(e.ToName))} {
		b = binary.AppendUvarint(b, n)
	}
	return append(append(b, e.Name...), e.ToName...)
}

// Encode encodes a list of events.
func Encode(events []Event) (b []byte) {
	for i := range events {
		b = Append(b, &events[i])
	}
	return b
}

var errMalformed = errs.E(errs.Corrupt, "decode", "file events", "an event is malformed")

// Decode is the inverse of Encode. Every name that it returns is a valid component of a path.
func Decode(b []byte) (events []Event, err error) {
	for len(b) > 0 {
		e := Event{Kind: Kind(b[0] &^ (flagLinked | flagDir | flagLocal)), Linked: b[0]&flagLinked != 0, IsDir: b[0]&flagDir != 0, Local: b[0]&flagLocal != 0}
		b = b[1:]
		var w [9]uint64
		for i := range w {
			n, size := binary.Uvarint(b)
			if size <= 0 {
				return nil, errMalformed
			}
			w[i], b = n, b[size:]
		}
		if e.Kind < Create || e.Kind > Close || max(w[7], w[8]) > meta.MaxName || w[7]+w[8] > uint64(len(b)) {
			return nil, errMalformed
		}
		e.At, e.Ino, e.Dir, e.ToDir, e.Replaced = clock.Instant(w[0]), ids.Inode(w[1]), ids.Inode(w[2]), ids.Inode(w[3]), ids.Inode(w[4])
		e.Ctime, e.Mtime = int64(w[5]), int64(w[5]-w[6])
		e.Name, e.ToName, b = string(b[:w[7]]), string(b[w[7]:w[7]+w[8]]), b[w[7]+w[8]:]
		if !validPlace(e.Dir, e.Name) || !validPlace(e.ToDir, e.ToName) || e.Kind != Move && e.ToDir|e.Replaced != 0 {
			return nil, errMalformed
		}
		events = append(events, e)
	}
	return events, nil
}

func validPlace(dir ids.Inode, name string) bool {
	if dir == 0 {
		return name == ""
	}
	return meta.CheckName(name) == nil
}
