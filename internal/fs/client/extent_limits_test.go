package client

import (
	"math"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// At a full quota, a write loads just enough of a large file to tell data from a hole.
func TestQuotaLoadsItsRange(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	im := w.newImage("f", 10_000, 256, 0)
	puncher := w.client(2)
	data, hole := uint64(9000*im.each), uint64(7000*im.each)
	w.ok(puncher.Fallocate(w.ctx, who, im.ino, w.open(puncher, im.ino), hole, 4096, punchHole))
	c, m := w.meteredClient(1)
	c.flusher.manual.Store(true)
	c.content.keepUpTo = 1 // or the load in the background would be counted too
	c.cfg.Quota = volumeQuota(1 << 20)
	fh := w.open(c, im.ino)
	w.write(c, im.ino, fh, data, []byte("over"))
	if _, n := m.take(); n > 256<<10 {
		t.Errorf("the write fetched %d bytes", n)
	}
	if _, err := c.Write(w.ctx, who, im.ino, fh, hole, []byte("new"), vfs.WriteInfo{}); !errs.Has(err, errs.NoSpace) {
		t.Errorf("a write into a hole: %v", err)
	}
}

// The leader keeps to its own limits, whatever a request asks for.
func TestLeaderBoundsPages(t *testing.T) {
	t.Parallel()
	w := newTunedWorld(t, func(c *server.Config) { c.Blocks = nil }) // so that inline data stays inline
	c := w.client(1)
	for _, im := range []image{w.newImage("blocks", 3000, 16, 0), w.newImage("inline", 600, 4096, 1)} {
		s, _ := c.sess.Current()
		page, err := c.content.askPage(w.ctx, im.ino, s.Epoch, server.ExtentsRequest{To: journal.Uncut, Size: math.MaxUint32})
		if w.ok(err); len(page.extents) > 2048 || page.inlineBytes > maxPage || page.Hi == journal.Uncut {
			t.Errorf("a page has %d extents with %d bytes, and ends at %d", len(page.extents), page.inlineBytes, page.Hi)
		}
	}
}

// A page that is loaded after the lease has ended, as by a read-ahead, does not keep its inode in memory.
func TestPageWithoutLeaseIsNotFollowed(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	im := w.newImage("f", 5000, 128, 0)
	c := w.client(1)
	w.wantExtents(c, im, 0, 1)
	in := c.inodes.get(im.ino)
	_, err := c.leases.revoke(w.ctx, who, in)
	w.ok(err)
	w.ok(c.content.load(w.ctx, in, 0, 1))
	x := &in.content.extents
	partial := !x.Empty() && !x.Complete()
	in.mu.Unlock()
	if _, again, err := c.content.catchUp(w.ctx, in); !partial || again || err != nil {
		t.Errorf("partly cached: %v, looked at again: %v, %v", partial, again, err)
	}
}
