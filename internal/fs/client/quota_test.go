package client

import (
	"bytes"
	"context"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A volume's quota is for what its files take: beyond it nothing new is written, in holes neither, what is there can be
// written over, and what is removed makes room.
func TestQuota(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.client(2)
	const quota, piece = 1 << 20, 64 << 10
	c.cfg.Quota = volumeQuota(quota)
	ino, fh := w.file(c, "f")
	write := func(ino ids.Inode, fh, off uint64) error {
		_, err := c.Write(w.ctx, who, ino, fh, off, bytes.Repeat([]byte{byte(off >> 16)}, piece), vfs.WriteInfo{})
		if err == nil {
			c.Replied(vfs.OpWrite, ino)
		}
		return err
	}
	for off := uint64(0); off < quota; off += piece {
		w.ok(write(ino, fh, off))
	}
	if err := write(ino, fh, quota); !errs.Has(err, errs.NoSpace) {
		t.Errorf("beyond the quota: %v", err)
	}
	if err := c.Fallocate(w.ctx, who, ino, fh, quota, piece, 0); !errs.Has(err, errs.NoSpace) {
		t.Errorf("room beyond the quota: %v", err)
	}
	for off := uint64(0); off < quota; off += piece { // more than is pending at a time
		w.ok(write(ino, fh, off))
	}
	sparse, sfh := w.file(c, "sparse")
	_, err := c.SetAttr(w.ctx, who, sparse, sfh, vfs.SetAttr{Mask: meta.SetSize, Size: 8 * quota})
	w.ok(err)
	if err := write(sparse, sfh, quota); !errs.Has(err, errs.NoSpace) {
		t.Errorf("into a hole: %v", err)
	}
	_, err = c.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: quota / 2})
	w.ok(err)
	w.ok(c.flusher.settle(context.Background(), who))
	w.ok(write(sparse, sfh, quota))

	// At a full quota the data of a file with holes can be overwritten, also by a node that has not read it.
	for off := uint64(quota / 2); off < quota-piece; off += piece {
		w.ok(write(ino, fh, off))
	}
	w.ok(write(sparse, sfh, quota))
	other := w.client(3)
	other.cfg.Quota, c = c.cfg.Quota, other
	sfh = w.open(c, sparse)
	w.ok(write(sparse, sfh, quota))
	for _, off := range []uint64{quota - 1, quota + 1, 0} {
		if err := write(sparse, sfh, off); !errs.Has(err, errs.NoSpace) {
			t.Errorf("partly into a hole, at %d: %v", off, err)
		}
	}
}
