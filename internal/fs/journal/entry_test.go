package journal

import (
	"encoding/binary"
	"reflect"
	"testing"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Entries say what they were made of, and have the form that the daemon before an upgrade
// knows: each word in its place.
func TestEntries(t *testing.T) {
	data := []byte("0123456789")
	c := Change{Ino: 1, Cut: 2, Off: 3, Data: data, Grown: true, Set: meta.SetMode | meta.SetMtime,
		Attr: meta.Attr{Ino: 1, Mode: 6, Nlink: 7, Uid: 8, Gid: 9, Rdev: 10, Size: 11, Alloc: 12, Atime: 13, Mtime: 14, Ctime: 15, Btime: 16, Version: 17}}
	entry := make([]byte, ChangeHead+len(data)+6) // to a multiple of eight
	copy(entry[ChangeHead:], data)
	c.Encode(entry)
	if name, got, err := Decode(entry); err != nil || name != nil || !reflect.DeepEqual(got, c) {
		t.Errorf("%+v, %v, %v, want %+v", got, name, err, c)
	}
	for i, want := range []uint64{1, 2, 3, 10, 1<<32 | 1<<5 | 1, 6 | 7<<32, 8 | 9<<32, 10, 11, 12, 13, 14, 15, 16, 17} {
		if w := binary.NativeEndian.Uint64(entry[i*8:]); w != want {
			t.Errorf("word %d is %#x, want %#x", i, w, want)
		}
	}

	op := meta.Op{Kind: meta.OpCreate, Parent: 1, Name: "f", Mode: 0o100644, Time: 5}
	b := wire.MustMarshal(op)
	entry = make([]byte, NameHead+len(b)+8)
	op.Ino = 77
	EncodeName(entry, op.Ino, b)
	if name, _, err := Decode(entry); err != nil || name == nil || !reflect.DeepEqual(*name, op) {
		t.Errorf("%+v, %v, want %+v", name, err, op)
	}
	for i, want := range []uint64{1<<64 - 1, 77, uint64(len(b))} {
		if w := binary.NativeEndian.Uint64(entry[i*8:]); w != want {
			t.Errorf("word %d is %#x, want %#x", i, w, want)
		}
	}
}
