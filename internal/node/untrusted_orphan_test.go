package node

import (
	"cmp"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

func TestClientKeepsOnlyItsOwnOrphans(t *testing.T) {
	r := newTrustRig(t, 1)
	hidden := r.file(r.dir(ids.RootInode, "closed", 0o700, benUID), "f", 0o666, nil)
	f := r.file(r.home, "f", 0o666, nil)
	r.ok(r.stores[0].flush(r.ctx))
	keep := func(c *testClient, ino ids.Inode) error {
		return c.call(server.MethodKeep, server.InodeRequest{Caller: c.caller, Ino: ino}, nil)
	}
	early, late := r.liar(), r.liar()
	r.ok(early.call(server.MethodAcquire, server.AcquireRequest{Caller: early.caller, Ino: f, Mode: server.Read, Open: true}, nil))
	r.ok(cmp.Or(r.root.Remove(r.ctx, r.home, "f"), r.stores[0].flush(r.ctx), keep(early, f)))
	if err := keep(late, f); !errs.Has(err, errs.NotFound) {
		t.Errorf("another session's orphan: %v", err)
	}
	late.refused("a file without a path", keep(late, hidden))
}
