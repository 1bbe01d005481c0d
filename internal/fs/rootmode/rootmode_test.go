package rootmode

import (
	"context"
	"fmt"
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

const (
	root     = ids.RootInode
	plain    = "755 0:0"
	disguise = "705 0:2099999998"
)

// denial keeps one user out, within the mode 0755.
var denial = meta.ListWithUser(nil, 0o755, 7, 0)

// rig is the mount of a new cluster's node, and another node.
type rig struct {
	*testing.T
	mount vfs.Tree
	below *hooked
	other *inproc.Tree
	down  bool
}

// hooked calls a function before it lists extended attributes.
type hooked struct {
	vfs.Tree
	beforeList func() error
}

func (h *hooked) ListXattr(ctx context.Context, req vfs.Request, ino ids.Inode) ([]string, error) {
	if err := h.beforeList(); err != nil {
		return nil, err
	}
	return h.Tree.ListXattr(ctx, req, ino)
}

func newRig(t *testing.T) *rig {
	nodes := sharefstest.NewCluster(t, 2).Nodes
	r := &rig{T: t, below: &hooked{nodes[0].Client, func() error { return nil }}, other: nodes[1].Files}
	r.mount = New(r.below, func() bool { return !r.down })
	r.ok(r.other.SetAttr(t.Context(), root, chmod(0o755)))
	r.ok(r.other.SetXattr(t.Context(), root, Mark, []byte("1"), false))
	return r
}

func (r *rig) ok(err error) {
	if r.Helper(); err != nil {
		r.Fatal(err)
	}
}

func chmod(mode uint32) vfs.SetAttr { return vfs.SetAttr{Mask: meta.SetMode, Mode: mode} }

func chown(uid, gid uint32) vfs.SetAttr {
	return vfs.SetAttr{Mask: meta.SetUid | meta.SetGid | meta.KillPriv, Uid: uid, Gid: gid}
}

func (r *rig) want(what string, e vfs.Entry, want string) {
	r.Helper()
	if got := fmt.Sprintf("%o %d:%d", e.Attr.Mode&0o7777, e.Attr.Uid, e.Attr.Gid); got != want {
		r.Errorf("%s is %s, want %s", what, got, want)
	}
}

func (r *rig) stat(t vfs.Tree) vfs.Entry {
	r.Helper()
	e, err := t.GetAttr(r.Context(), vfs.Request{}, root)
	t.Replied(vfs.OpOther, root)
	r.ok(err)
	return e
}

func TestChangesThroughTheMount(t *testing.T) {
	for name, x := range map[string]struct {
		change        vfs.SetAttr
		stored, shown string
	}{
		"touch":             {vfs.SetAttr{Mask: meta.SetMtime, Mtime: 1}, plain, disguise},
		"a copy's mode":     {chmod(0o705), plain, disguise},
		"a copy's owners":   {chown(0, idmap.EmptyGroup), plain, disguise},
		"chmod 755":         {chmod(0o755), plain, plain},
		"chgrp root":        {chown(0, 0), plain, plain},
		"chgrp":             {chown(0, 100), "755 0:100", "755 0:100"},
		"chown":             {vfs.SetAttr{Mask: meta.SetUid, Uid: 5}, "755 5:0", "755 5:0"},
		"chmod g+w":         {chmod(0o725), "775 0:0", "775 0:0"},
		"chmod o+w,+t":      {chmod(0o1707), "1757 0:0", "1757 0:0"},
		"chmod g+s":         {chmod(0o2705), "2755 0:0", "2755 0:0"},
		"chmod 700":         {chmod(0o700), "700 0:0", "700 0:0"},
		"chmod 750":         {chmod(0o750), "750 0:0", "750 0:0"},
		"chmod for a share": {chmod(0o1777), "1777 0:0", "1777 0:0"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			e, err := r.mount.SetAttr(t.Context(), vfs.Request{}, root, 0, x.change)
			r.ok(err)
			r.want("the reply", e, x.shown)
			r.want("the shown root", r.stat(r.mount), x.shown)
			r.want("the stored root", r.stat(r.below), x.stored)
		})
	}
}

func TestChangesElsewhere(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	after := func(what string, err error, want string) {
		t.Helper()
		r.ok(err)
		r.want("after "+what+", the root", r.stat(r.mount), want)
		e, err := r.mount.Lookup(ctx, vfs.Request{}, root, ".")
		r.ok(err)
		r.want("after "+what+", its handle", e, want)
	}
	after("the founding", nil, disguise)
	after("chgrp", r.other.SetAttr(ctx, root, chown(0, 100)), "755 0:100")
	after("chgrp root", r.other.SetAttr(ctx, root, chown(0, 0)), disguise)
	after("a denial", r.other.SetXattr(ctx, root, meta.AccessList, denial, false), plain)
	after("its removal", r.other.RemoveXattr(ctx, root, meta.AccessList), disguise)
	after("the mark's removal", r.other.RemoveXattr(ctx, root, Mark), plain)

	_, err := r.mount.SetAttr(ctx, vfs.Request{}, root, 0, chmod(0o705))
	after("a chmod without the disguise", err, "705 0:0")
}

func TestAccessList(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	list, err := r.mount.GetXattr(ctx, vfs.Request{}, root, meta.AccessList)
	if r.ok(err); meta.ListText(list) != "user::rwx,group::r-x,other::r-x" {
		t.Errorf("the ACL is %s", meta.ListText(list))
	}
	r.ok(r.mount.SetXattr(ctx, vfs.Request{}, root, meta.AccessList, meta.ListOfMode(0o705), 0))
	r.want("after cp -p, the root", r.stat(r.below), plain)

	r.ok(r.other.SetAttr(ctx, root, chmod(0o750)))
	if list, err := r.mount.GetXattr(ctx, vfs.Request{}, root, meta.AccessList); !errs.Has(err, errs.NoData) {
		t.Errorf("with the mode 0750, the ACL is %s: %v", meta.ListText(list), err)
	}
}

// The attributes from the time of an ACL must not be combined with its later absence.
func TestStricterModeReplacesAnACL(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.ok(r.other.SetXattr(ctx, root, meta.AccessList, denial, false))
	r.below.beforeList = func() error { return r.other.SetXattr(ctx, root, meta.AccessList, meta.ListOfMode(0o700), false) }
	r.want("the root", r.stat(r.mount), plain)
}

func TestWhenAttributesAreListed(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.want("the root", r.stat(r.mount), disguise)
	r.below.beforeList = func() error { return errs.Timeout.Err() }
	r.want("the unchanged root", r.stat(r.mount), disguise)

	r.ok(r.other.SetAttr(ctx, root, vfs.SetAttr{Mask: meta.SetMtime, Mtime: 1}))
	for _, want := range []string{plain, disguise} { // first in doubt, then in an outage
		e := r.stat(r.mount)
		if r.want("the changed root", e, want); e.Until != 0 {
			t.Error("the kernel may cache a guess")
		}
		r.down = true
	}
}
