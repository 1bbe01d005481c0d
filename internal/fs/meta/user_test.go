package meta

import (
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func TestModeAfterWrite(t *testing.T) {
	for _, c := range []struct{ mode, member, other uint32 }{
		{sIFREG | 0o4666, 0o666, 0o666},
		{sIFREG | 0o2666, 0o2666, 0o666},
		{sIFREG | 0o6766, 0o2766, 0o766},
		{sIFREG | 0o7676, 0o1676, 0o1676},
		{sIFDIR | 0o6777, 0o6777, 0o6777},
	} {
		for gid, want := range map[uint32]uint32{7: c.member, 8: c.other} {
			if got := ModeAfterWrite(c.mode, 7, User{UID: 1, GID: gid}.KeepsSetgid); got != c.mode&sIFMT|want {
				t.Errorf("a user of group %d turns mode %o into %o, want %o", gid, c.mode, got, want)
			}
		}
	}
}

// Entries of released rules keep the bit, so that their replay gives the state that it gave before.
func TestSetgidAfterWriteByRules(t *testing.T) {
	member, other := &User{UID: 1, GID: 7}, &User{UID: 1, GID: 8}
	for _, c := range []struct {
		rules      uint8
		user       *User
		mask, want uint32
		err        errs.Class
	}{
		{2, other, 0, 0o2666, 0},
		{2, nil, KillPriv, 0o2666, 0},
		{2, nil, KillPriv | KillSetgid, 0o6666, errs.Invalid},
		{3, other, 0, 0o666, 0},
		{3, member, 0, 0o2666, 0},
		{3, nil, KillPriv, 0o2666, 0},
		{3, nil, KillPriv | KillSetgid, 0o666, 0},
	} {
		for _, op := range []Op{{Kind: OpWrite, Size: 1}, {Kind: OpPunch, Len: 1}, {Kind: OpSetAttr, Mask: SetSize}} {
			r := newReplica(t)
			op.Ino, op.Mask = r.create(ids.RootInode, "f", sIFREG), op.Mask|c.mask
			r.must(Op{Kind: OpSetAttr, Ino: op.Ino, Mask: SetMode | SetGid, Mode: 0o6666, Gid: 7})
			res := r.apply(Command{Rules: c.rules, Session: r.open(9, 1), Seq: 1, User: c.user, Ops: []Op{op}})
			if got := r.attr(op.Ino).Mode & 0o7777; got != c.want || errs.Class(res.Ops[0].Err) != c.err {
				t.Errorf("%+v, operation %d: mode %o, %+v", c, op.Kind, got, res)
			}
			r.close()
		}
	}
}
