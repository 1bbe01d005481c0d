package journal

import (
	"encoding/binary"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A change is kept in memory that outlives the process, as an entry of its own. The next
// process does all entries again, in order. An entry begins with words in the machine's order
// of bytes; what varies in length follows them.

// Change is what one call did to a file.
type Change struct {
	Ino   ids.Inode
	Cut   uint64 // to which size it was cut first; Uncut: it was not
	Off   uint64 // where Data was written then
	Data  []byte
	Grown bool      // what is pending of it since, as in Pending
	Set   uint32    // likewise
	Attr  meta.Attr // of the file since
}

// Words of a file's entry; the data follows.
const (
	changeInode = iota
	changeCut
	changeOff
	changeLen
	changeSet // with changeGrown
	changeMode
	changeOwner
	changeRdev
	changeSize
	changeAlloc
	changeAtime
	changeMtime
	changeCtime
	changeBtime
	changeVersion
	changeWords

	changeGrown = 1 << 32
)

// Words of an entry of names; the operation follows.
const (
	nameMark = iota // nameChange, in place of a changed file's number
	nameInode
	nameLen
	nameWords

	nameChange = ^uint64(0)
)

const (
	// ChangeHead is how many bytes of a file's entry come before the data.
	ChangeHead = changeWords * 8
	// NameHead is how many bytes of an entry of names come before the operation.
	NameHead = nameWords * 8
)

// Encode makes an entry of a change. The data is there already, from ChangeHead on.
func (c *Change) Encode(entry []byte) {
	a, set := &c.Attr, uint64(c.Set)
	if c.Grown {
		set |= changeGrown
	}
	for i, w := range [changeWords]uint64{uint64(c.Ino), c.Cut, c.Off, uint64(len(c.Data)), set,
		uint64(a.Mode) | uint64(a.Nlink)<<32, uint64(a.Uid) | uint64(a.Gid)<<32, uint64(a.Rdev), a.Size, a.Alloc,
		uint64(a.Atime), uint64(a.Mtime), uint64(a.Ctime), uint64(a.Btime), a.Version} {
		binary.NativeEndian.PutUint64(entry[i*8:], w)
	}
}

// EncodeName makes an entry of an operation on names, as CBOR. Its Ino may have been found since
// that was made.
func EncodeName(entry []byte, ino ids.Inode, op []byte) {
	for i, w := range [nameWords]uint64{nameChange, uint64(ino), uint64(len(op))} {
		binary.NativeEndian.PutUint64(entry[i*8:], w)
	}
	copy(entry[NameHead:], op)
}

// Decode returns what an entry says: an operation on names, or else a change of a file, whose
// data stays in the entry.
func Decode(entry []byte) (name *meta.Op, c Change, err error) {
	if binary.NativeEndian.Uint64(entry) == nameChange {
		name = &meta.Op{}
		n := binary.NativeEndian.Uint64(entry[nameLen*8:])
		if err := wire.Unmarshal(entry[NameHead:][:n], name); err != nil {
			return nil, c, errs.Wrap(err, "read the journal", "")
		}
		name.Ino = ids.Inode(binary.NativeEndian.Uint64(entry[nameInode*8:]))
		return name, c, nil
	}
	var w [changeWords]uint64
	for i := range w {
		w[i] = binary.NativeEndian.Uint64(entry[i*8:])
	}
	ino := ids.Inode(w[changeInode])
	return nil, Change{Ino: ino, Cut: w[changeCut], Off: w[changeOff], Data: entry[ChangeHead:][:w[changeLen]],
		Grown: w[changeSet]&changeGrown != 0, Set: uint32(w[changeSet]),
		Attr: meta.Attr{Ino: ino, Mode: uint32(w[changeMode]), Nlink: uint32(w[changeMode] >> 32), Uid: uint32(w[changeOwner]), Gid: uint32(w[changeOwner] >> 32),
			Rdev: uint32(w[changeRdev]), Size: w[changeSize], Alloc: w[changeAlloc],
			Atime: int64(w[changeAtime]), Mtime: int64(w[changeMtime]), Ctime: int64(w[changeCtime]), Btime: int64(w[changeBtime]), Version: w[changeVersion]}}, nil
}

// Redo does a change again. Its data stays in use.
func (p *Pending) Redo(c *Change) {
	if c.Cut != Uncut {
		p.Truncate(c.Cut)
	}
	if len(c.Data) > 0 {
		p.Write(c.Off, c.Data, true)
	}
	p.Grown = p.Grown || c.Grown
	p.Set |= c.Set
}
