package meta

import (
	"encoding/binary"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// list encodes an access list of (tag, rights) pairs; who is named is user 7.
func list(es ...uint16) []byte {
	b := binary.LittleEndian.AppendUint32(nil, listVersion)
	for i := 0; i < len(es); i += 2 {
		b = binary.LittleEndian.AppendUint16(b, es[i])
		b = binary.LittleEndian.AppendUint16(b, es[i+1])
		b = binary.LittleEndian.AppendUint32(b, 7)
	}
	return b
}

func TestAccessLists(t *testing.T) {
	r := newReplica(t)
	defer r.close()
	named := list(tagUserObj, 7, tagUser, 6, tagGroupObj, 5, tagMask, 4, tagOther, 1)
	plain := list(tagUserObj, 6, tagGroupObj, 4, tagOther, 0)
	d := r.create(1, "d", sIFDIR|0o2755)
	make := func(name string, mode, umask uint32) Attr {
		t.Helper()
		return r.attr(r.must(Op{Kind: OpCreate, Parent: d, Name: name, Mode: mode, Umask: umask, Target: map[bool]string{true: "x"}[mode&sIFMT == sIFLNK]}).Ino)
	}
	has := func(a Attr, name string, want []byte) {
		t.Helper()
		if name == AccessList && want != nil {
			want = ListWithMode(want, a.Mode)
		}
		got, err := r.view().GetXattr(a.Ino, name)
		if string(got) != string(want) || (want == nil) != errs.Has(err, errs.NoData) {
			t.Errorf("%s of inode %d: %x, %v, want %x", name, a.Ino, got, err, want)
		}
	}
	if a := make("without", sIFREG|0o666, 0o027); a.Mode&0o777 != 0o640 {
		t.Errorf("mode %o by the umask", a.Mode)
	}
	// Setting one sets the mode; a list that says no more than the mode is none.
	f := make("f", sIFREG|0o2755, 0)
	r.must(Op{Kind: OpSetXattr, Ino: f.Ino, Name: AccessList, Value: named})
	if a := r.attr(f.Ino); a.Mode&0o7777 != 0o2741 {
		t.Errorf("mode %o by the list", a.Mode)
	}
	has(r.attr(f.Ino), AccessList, named)
	// Who copies a list gets no more rights than the mode says by now.
	r.must(Op{Kind: OpSetAttr, Ino: f.Ino, Mask: SetMode, Mode: 0o600})
	if got, err := r.view().GetXattr(f.Ino, AccessList); err != nil || string(got) != string(list(tagUserObj, 6, tagUser, 6, tagGroupObj, 5, tagMask, 0, tagOther, 0)) {
		t.Errorf("after chmod the list is %x, %v", got, err)
	}
	r.must(Op{Kind: OpSetXattr, Ino: f.Ino, Name: AccessList, Value: plain, Mask: KillPriv})
	if a := r.attr(f.Ino); a.Mode&0o7777 != 0o640 {
		t.Errorf("mode %o by the plain list", a.Mode)
	}
	has(f, AccessList, nil)
	// What is created inherits, in the same operation, and no umask counts.
	r.must(Op{Kind: OpSetXattr, Ino: d, Name: DefaultList, Value: named})
	a := make("g", sIFREG|0o660, 0o777)
	if a.Mode&0o777 != 0o640 {
		t.Errorf("mode %o inherited", a.Mode)
	}
	has(a, AccessList, named)
	has(a, DefaultList, nil)
	e := make("e", sIFDIR|0o777, 0o777)
	if e.Mode&0o7777 != 0o2741 {
		t.Errorf("mode %o of a directory", e.Mode)
	}
	has(e, DefaultList, named)
	has(make("l", sIFLNK, 0), AccessList, nil)
	r.must(Op{Kind: OpSetXattr, Ino: d, Name: DefaultList, Value: plain})
	if a := make("h", sIFREG|0o666, 0o777); a.Mode&0o777 != 0o640 {
		t.Errorf("mode %o inherited from a plain list", a.Mode)
	} else {
		has(a, AccessList, nil)
	}
	r.check()
	// Malformed ones are refused.
	for _, v := range [][]byte{nil, {2, 0, 0, 0}, named[:len(named)-1], append([]byte{3}, named[1:]...),
		list(tagUserObj, 7, tagGroupObj, 5), list(tagUserObj, 7, tagUser, 7, tagGroupObj, 5, tagOther, 1),
		list(tagUserObj, 8, tagGroupObj, 5, tagOther, 1), list(tagUserObj, 7, tagGroupObj, 5, tagOther, 1, tagOther, 1), list(tagUserObj, 7, tagGroupObj, 5, tagOther, 1, 3, 1)} {
		if res := r.do(Op{Kind: OpSetXattr, Ino: f.Ino, Name: AccessList, Value: v}); errs.Class(res.Err) != errs.Invalid {
			t.Errorf("%x: %+v", v, res)
		}
	}
	if res := r.do(Op{Kind: OpSetXattr, Ino: f.Ino, Name: DefaultList, Value: plain}); errs.Class(res.Err) != errs.Unauthorized {
		t.Errorf("default list of a file: %+v", res)
	}
	// A later mode changes what the list says.
	want := list(tagUserObj, 6, tagUser, 6, tagGroupObj, 5, tagMask, 0, tagOther, 4)
	if got := ListWithMode(named, sIFREG|0o604); string(got) != string(want) {
		t.Errorf("%x, want %x", got, want)
	}
	want = list(tagUserObj, 6, tagGroupObj, 0, tagOther, 4)
	if got := ListWithMode(plain, 0o604); string(got) != string(want) {
		t.Errorf("%x, want %x", got, want)
	}
}
