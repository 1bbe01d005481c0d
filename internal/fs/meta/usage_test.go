package meta

import (
	"context"
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// Attrs says what GetAttr says, in whatever order it is asked.
func TestAttrs(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	inos := []ids.Inode{1} // which never changed
	a, err := r.view().Attrs()
	if err != nil {
		t.Fatal(err)
	}
	if at, bare, err := a.Get(1); err != nil || !bare || at != r.attr(1) {
		t.Fatalf("the root: %+v, %v", at, err)
	}
	a.Close()
	for i := range 5 {
		inos = append(inos, r.create(1, fmt.Sprint(i), sIFREG|uint32(i)))
	}
	r.must(Op{Kind: OpSetXattr, Ino: inos[2], Name: "user.x"})
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "3"})
	if a, err = r.view().Attrs(); err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	for _, i := range []int{0, 1, 2, 3, 5, 4, 1, 0, 5, 2, 4} {
		at, bare, err := a.Get(inos[i])
		if i == 4 {
			if !errs.Has(err, errs.NotFound) {
				t.Errorf("a removed one: %+v, %v", at, err)
			}
		} else if err != nil || at != r.attr(inos[i]) || bare != (i != 2) {
			t.Errorf("%d: %+v, %v, %v", i, at, bare, err)
		}
	}
}

// Snapshots alone have what was removed and overwritten since, each block once; not one of which the
// file has a part yet.
func TestPastBytes(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	is := func(what string, want uint64) {
		t.Helper()
		if n, whole, err := r.view().PastBytes(t.Context()); n != want || !whole || err != nil {
			t.Fatalf("%s: %d, %v, %v; want %d", what, n, whole, err, want)
		}
	}
	write := func(ino ids.Inode, es ...Extent) { r.must(Op{Kind: OpWrite, Ino: ino, Extents: es}) }
	a, b := r.create(1, "a", sIFREG), r.create(1, "b", sIFREG)
	write(a, Extent{Len: 1000, Block: blockName(1)}, Extent{Off: 1000, Len: 1000, Block: blockName(2)})
	write(b, Extent{Len: 4, Data: []byte("data")})
	is("no snapshot", 0)
	r.snapshot("one")
	is("nothing changed", 0)
	write(a, Extent{Off: 100, Len: 10, Block: blockName(3)})
	is("ten bytes of a block overwritten", 10)
	write(b, Extent{Len: 4, Data: []byte("DATA")})
	is("and all of a small file", 10+4)
	r.snapshot("two")
	write(a, Extent{Off: 100, Len: 10, Block: blockName(4)})
	is("the same ten again", 10+10+4)
	write(a, Extent{Len: 100, Block: blockName(5)}, Extent{Off: 110, Len: 800, Block: blockName(5)})
	is("little is left of the first block", 910+10+4)
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "a"})
	is("the file removed", 1000+1000+10+4)
	r.dropAll("two")
	is("without the second", 1000+1000+4)
	r.dropAll("one")
	is("without snapshots", 0)

	// A large one leaves most of it in its place at first.
	const n = 3 * stepKeys
	c := r.create(1, "c", sIFREG)
	r.many(c, n)
	r.snapshot("large")
	r.must(Op{Kind: OpUnlink, Parent: 1, Name: "c"})
	if v := r.view(); v.s.counters().Remains == 0 {
		t.Fatal("it went at once")
	}
	is("a large file", n*ids.MaxBlock)
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if got, whole, err := r.view().PastBytes(over); whole || err != nil || got >= n*ids.MaxBlock {
		t.Errorf("without time: %d, %v, %v", got, whole, err)
	}
}

func TestPermits(t *testing.T) {
	list := func(entries ...[3]uint32) []byte {
		b := binary.LittleEndian.AppendUint32(nil, listVersion)
		for _, e := range entries {
			b = binary.LittleEndian.AppendUint16(b, uint16(e[0]))
			b = binary.LittleEndian.AppendUint16(b, uint16(e[1]))
			b = binary.LittleEndian.AppendUint32(b, e[2])
		}
		return b
	}
	acl := list([3]uint32{tagUserObj, 7}, [3]uint32{tagUser, 5, 20}, [3]uint32{tagUser, 0, 21}, [3]uint32{tagGroupObj, 4},
		[3]uint32{tagGroup, 5, 30}, [3]uint32{tagMask, 5}, [3]uint32{tagOther, 0})
	for _, c := range []struct {
		what   string
		mode   uint32
		list   []byte
		uid    uint32
		groups []uint32
		want   uint32
		is     bool
	}{
		{"root", 0, nil, 0, nil, 5, true},
		{"the owner", 0o500, nil, 10, nil, 5, true},
		{"an owner whose group may more", 0o070, nil, 10, []uint32{11}, 5, false},
		{"the group", 0o750, nil, 12, []uint32{9, 11}, 5, true},
		{"a group that may less than others", 0o707, nil, 12, []uint32{11}, 5, false},
		{"others", 0o705, nil, 12, []uint32{12}, 5, true},
		{"others who may only list", 0o704, nil, 12, []uint32{12}, 5, false},
		{"others who may only list, listing", 0o704, nil, 12, []uint32{12}, 4, true},
		{"a named user", 0o750, acl, 20, nil, 5, true},
		{"a named user beyond the mask", 0o740, acl, 20, nil, 5, false},
		{"a user who is named to have nothing, though his group may", 0o750, acl, 21, []uint32{30}, 4, false},
		{"a named group", 0o750, acl, 22, []uint32{30}, 5, true},
		{"the group, which has less than the mask", 0o750, acl, 22, []uint32{11}, 5, false},
		{"the group and a named one", 0o750, acl, 22, []uint32{11, 30}, 5, true},
		{"others beside a list", 0o755, acl, 22, nil, 5, true},
		{"others beside a list that has nothing for them", 0o750, acl, 22, nil, 4, false},
	} {
		a := Attr{Mode: sIFDIR | c.mode, Uid: 10, Gid: 11}
		if got := a.Permits(c.list, c.uid, c.groups, c.want); got != c.is {
			t.Errorf("%s: %v", c.what, got)
		}
	}
}
