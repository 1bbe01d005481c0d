package client

import (
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// newLog commits /log with the content "old".
func (n *jobNode) newLog() ids.Inode {
	e, err := n.node.Mknod(n.ctx, who, ids.RootInode, "log", syscall.S_IFREG|0o644, 0)
	n.ok(err)
	n.echo(who, e.Attr.Ino, 0, "old")
	n.ok(n.node.Settle(n.ctx))
	return e.Attr.Ino
}

// echo opens, writes and closes a file.
func (n *jobNode) echo(req vfs.Request, ino ids.Inode, flags uint32, text string) {
	o, err := n.node.Open(n.ctx, req, ino, syscall.O_WRONLY|flags, false)
	n.ok(err)
	_, err = n.node.Write(n.ctx, req, ino, o.Handle, 0, []byte(text), vfs.WriteInfo{Append: flags == syscall.O_APPEND})
	n.ok(err)
	n.node.Replied(vfs.OpWrite, ino)
	n.node.Release(ino, o.Handle, 0, false)
}

// One reader waits for the session to expire, and the others come later. All keep read leases on the old state.
func TestReadersSpareAdditions(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	n := newJobNode(t)
	log := n.newLog()
	n.work(true)
	n.echo(n.long.req, log, syscall.O_APPEND, "er")
	n.hub.away.Store(1 << 2)
	n.wantContent(n.other, log, 0, "old")
	seen, err := n.other.GetAttr(n.ctx, who, log)
	n.ok(err)
	_, err = n.other.Lookup(n.ctx, who, n.long.dir, "made")
	n.refused(err, errs.NotFound)
	n.heal()
	b, _ := n.newBatch(n.other, 1)
	if _, err := b.Commit(n.ctx, 0, []meta.Guard{{Ino: log, Ctime: seen.Attr.Ctime}}, []meta.Op{writeOp(log, "bad")}); err == nil {
		t.Error("a commit that is based on the old content has succeeded")
	}
	n.wantContent(n.other, log, 0, "older")
	n.expectLongJob(2)
	n.until(func() bool { return len(n.node.aside) > 0 })
	if saved := <-n.node.aside; len(saved) != 1 || saved[0].Attr.Ino != log || string(saved[0].Changed[0].Data) != "er" {
		t.Errorf("the reader may still replace the log, but the node has saved %+v", saved)
	}
}

// The other node reads during the outage, and may write at any time. The job must not count its update as made.
func TestReadModifyWriteLosesNothingSilently(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	type step func(n *jobNode, log ids.Inode)
	echo := func(flags uint32) step {
		return func(n *jobNode, log ids.Inode) { n.echo(n.service.req, log, flags, "newer") }
	}
	for name, c := range map[string]struct{ job, other step }{
		"job overwrites": {job: echo(0)},
		"job truncates":  {job: echo(syscall.O_TRUNC)},
		"job renames": {job: func(n *jobNode, _ ids.Inode) {
			n.ok(n.node.Rename(n.ctx, n.service.req, n.service.dir, "data", ids.RootInode, "log", 0))
		}},
		"other writes": {echo(syscall.O_APPEND), func(n *jobNode, log ids.Inode) { n.write(n.other, log, n.open(n.other, log), 0, []byte("2nd")) }},
		"other renames": {echo(syscall.O_APPEND), func(n *jobNode, _ ids.Inode) {
			ino, fh := n.file(n.other, "tmp")
			n.write(n.other, ino, fh, 0, []byte("2nd"))
			n.ok(n.other.Rename(n.ctx, who, ids.RootInode, "tmp", ids.RootInode, "log", 0))
		}},
		"other commits": {echo(syscall.O_APPEND), func(n *jobNode, log ids.Inode) {
			b, _ := n.newBatch(n.other, 1)
			n.commit(b, 0, nil, writeOp(log, "2nd"))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			n := newJobNode(t)
			log, want := n.newLog(), "old"
			c.job(n, log)
			n.ok(n.put(n.long, "new"))
			n.cutOff()
			if n.wantContent(n.other, log, 0, "old"); c.other != nil {
				c.other(n, log)
				want = "2nd"
			}
			n.heal()
			n.expectRefused()
			n.expectLongJob(1)
			e, err := n.other.Lookup(n.ctx, who, ids.RootInode, "log")
			n.ok(err)
			n.wantContent(n.other, e.Attr.Ino, 0, want)
		})
	}
}

func TestLockProtectsAnotherVolume(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	for name, released := range map[string]bool{"broken": false, "released": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const v = ids.Volume(3)
			n := jobNodeIn(newWoods(t, v))
			log, next, req := n.newLog(), n.tree(3), n.service.req
			e, o, err := n.node.Create(n.ctx, req, v.Root(), "lock", 0o644, syscall.O_RDWR)
			n.ok(err)
			n.ok(n.node.SetLock(n.ctx, req, e.Attr.Ino, o.Handle, tenantLock, false))
			if n.echo(req, log, syscall.O_APPEND, "er"); released {
				n.ok(n.node.Flush(n.ctx, req, e.Attr.Ino, o.Handle, tenantLock.Owner))
				n.node.Release(e.Attr.Ino, o.Handle, 0, false)
			}
			n.ok(n.node.at(v.Root()).flusher.flush(n.ctx, who))
			n.ok(n.put(n.long, "new"))
			n.cutOff()
			n.ok(next.SetLock(n.ctx, who, e.Attr.Ino, 0, tenantLock, true))
			n.wantContent(n.other, log, 0, "old")
			n.heal()
			n.wantContent(n.other, log, 0, "old")
			n.expectRefused()
			n.expectLongJob(1)
		})
	}
}

func TestLedgerForgetsLockers(t *testing.T) {
	n := newJobNode(t)
	c, j := n.node.root, n.long
	n.ok(c.Flush(n.ctx, j.req, j.file, j.fh, tenantLock.Owner))
	n.ok(n.node.Settle(n.ctx))
	if c.Release(j.file, j.fh, 0, false); len(c.backlog.ledger.Uses()) == 0 {
		t.Fatal("the locker was not recorded")
	}
	c.flusher.manual.Store(false)
	n.until(func() bool { return len(c.backlog.ledger.Uses()) == 0 })
}
