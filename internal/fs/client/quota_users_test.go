package client

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func volumeQuota(bytes uint64) func() quota.Limits {
	return func() quota.Limits { return quota.Limits{Volume: quota.Amount{Bytes: bytes}} }
}

// Each owner's bytes and files stop exactly at the quota, whichever node and user adds them, and removals make room.
func TestUserQuotas(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c, other := w.client(2), w.client(3)
	const ana, ben, exempt, piece = 1001, 1002, 1003, 64 << 10
	c.cfg.Quota = func() quota.Limits {
		return quota.Limits{Volume: quota.Amount{Files: 9}, User: quota.Amount{Bytes: 8 * piece, Files: 3}, Users: []quota.Exception{{UID: exempt, Files: quota.Unlimited}}}
	}
	other.cfg.Quota = c.cfg.Quota
	want := func(what string, err error, errno syscall.Errno) {
		t.Helper()
		if errs.Errno(err) != errno {
			t.Fatalf("%s: %v, want %v", what, err, errno)
		}
	}
	made := 0
	create := func(c *Client, uid uint32) (ids.Inode, error) {
		made++
		e, err := c.Mknod(w.ctx, vfs.Request{Uid: uid}, ids.RootInode, fmt.Sprint(made), syscall.S_IFREG|0o666, 0)
		return e.Attr.Ino, err
	}
	var ino ids.Inode
	var err error
	for range 3 {
		ino, err = create(c, ana)
		want("within the file quota", err, 0)
	}
	_, err = create(c, ana)
	want("beyond the file quota", err, syscall.EDQUOT)
	_, err = c.Mknod(w.ctx, vfs.Request{Uid: ana}, ids.RootInode, "1", syscall.S_IFREG|0o666, 0)
	want("an existing name", err, syscall.EEXIST)
	_, err = create(other, ana)
	want("on another node", err, syscall.EDQUOT)

	fh, asked := w.open(c, ino), w.hub.calls(server.MethodStat).Load()
	for off := uint64(0); off < 8*piece; off += 1 << 10 { // by root
		w.write(c, ino, fh, off, make([]byte, 1<<10))
	}
	if n := w.hub.calls(server.MethodStat).Load() - asked; n > 128 {
		t.Errorf("512 writes have asked the leader %d times", n)
	}
	_, err = c.Write(w.ctx, who, ino, fh, 8*piece, []byte{1}, vfs.WriteInfo{})
	want("beyond the quota", err, syscall.EDQUOT)
	w.write(c, ino, fh, 0, []byte{1})

	bens, err := create(c, ben)
	want("another user", err, 0)
	w.write(c, bens, w.open(c, bens), 0, []byte{1})
	chown := func(uid uint32) error {
		_, err := c.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetUid, Uid: uid})
		return err
	}
	want("giving a file to a user who lacks a byte", chown(ben), syscall.EDQUOT)
	want("giving a file to its owner", chown(ana), 0)
	want("giving a file away", chown(exempt), 0)
	_, err = create(c, ana)
	want("after giving a file away", err, 0)

	for range 4 {
		_, err = create(c, exempt)
		want("an exempt user", err, 0)
	}
	_, err = create(c, 0)
	want("beyond the volume's file quota", err, syscall.ENOSPC)
}

// A commit is judged by each owner's net growth.
func TestUserQuotasInCommits(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.client(2)
	a.cfg.Quota = func() quota.Limits { return quota.Limits{User: quota.Amount{Bytes: 4, Files: 2}} }
	b, f := w.newBatch(a, 9)
	create := func(ino ids.Inode, name string, uid uint32) meta.Op {
		op := createOp(ino, name)
		op.Uid = uid
		return op
	}
	w.commit(b, errs.Quota, nil, create(f, "f", 1), writeOp(f, "12345"))
	w.commit(b, errs.Quota, nil, create(f, "f", 1), create(f+1, "g", 1), create(f+2, "h", 1))
	w.commit(b, 0, nil, create(f, "f", 1), writeOp(f, "1234"), create(f+1, "g", 1), create(f+2, "h", 2), writeOp(f+2, "1"))
	w.commit(b, errs.Quota, nil, meta.Op{Kind: meta.OpSetAttr, Ino: f, Mask: meta.SetUid, Uid: 2})
	w.commit(b, 0, nil, create(f+3, "new", 1), writeOp(f+3, "abcd"), renameOp(f+3, "new", f, "f"))
}

// Only the first of many refusals waits for removed files, and the closing of one makes the next change wait again.
func TestSeriesOfRefusals(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.client(2)
	c.cfg.Quota = func() quota.Limits { return quota.Limits{Volume: quota.Amount{Files: 1}} }
	ino, fh := w.file(c, "open")
	w.ok(c.Unlink(w.ctx, who, ids.RootInode, "open"))
	create := func() error {
		_, err := c.Mknod(w.ctx, who, ids.RootInode, "new", syscall.S_IFREG|0o644, 0)
		return err
	}
	const refusals = 30
	for range refusals {
		if err := create(); !errs.Has(err, errs.NoSpace) {
			t.Fatalf("beyond the quota: %v", err)
		}
	}
	if n := w.hub.calls(server.MethodStat).Load(); n > 5*refusals {
		t.Errorf("%d refusals have asked the leader %d times", refusals, n)
	}
	before := c.writer.removed.Load()
	if c.Release(ino, fh, 0, false); c.writer.removed.Load() == before {
		t.Error("the closing of a removed file does not count as a removal")
	}
	w.until(func() bool { return create() == nil })
}
