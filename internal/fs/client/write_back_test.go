package client

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// content returns the bytes of content that the volume has committed.
func (w *world) content() uint64 {
	w.t.Helper()
	u, err := w.totals()
	w.ok(err)
	return u.Bytes
}

// limitDisks gives a client disks with so many bytes beyond the reserve. Only Reclaim knows what has been stored since.
func (w *world) limitDisks(c *Client, room uint64) {
	c.cfg.Space = func() uint64 { return Reserve + room }
	c.cfg.Reclaim = func(context.Context, uint64, bool) uint64 { return Reserve + room - uint64(c.backlog.stored.Load()) }
}

func TestMappingStopsAtTheLimits(t *testing.T) {
	const room, size = 2 << 20, mappedReserve + 24<<20
	for name, tc := range map[string]struct {
		limit func(*world, *Client)
		most  uint64
	}{
		"quota": {func(_ *world, c *Client) { c.cfg.Quota = volumeQuota(room) }, 2 * room},
		"disks": {func(w *world, c *Client) { w.limitDisks(c, room) }, 2*room + mappedReserve},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			c, other := w.client(1), w.client(2)
			tc.limit(w, c)
			dir := w.mount(c).dir
			path, old := filepath.Join(dir, "f"), filepath.Join(dir, "old")
			w.ok(os.WriteFile(old, []byte("old"), 0o644))
			f, err := os.Create(path)
			w.ok(err)
			defer f.Close()
			w.ok(f.Truncate(size))
			// A store waits for a page's write-back with the process's memory locked, so the process that serves the file
			// must not make so many that the kernel begins one.
			m, session, writer := w.mapped(f, size), c.sess.ID(), w.puppet(f)
			for off := 0; off < size-1<<20; off += 1 << 20 { // all but the first come back at once
				if writer.do("store", 3, off, 1<<20, 'a'+off>>20); off == 0 {
					w.ok(unix.Msync(m.b, unix.MS_SYNC))
				}
			}
			if err := unix.Msync(m.b, unix.MS_SYNC); !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("msync: %v", err)
			}

			writer.do("store", 3, size-1<<20, 1<<20, 'z')
			e, err := other.Lookup(w.ctx, who, ids.RootInode, "f") // the recall writes that page back
			w.ok(err)
			if reader, err := os.Open(path); err == nil {
				reader.Close() // takes the kernel's error
			}
			if err := os.Rename(path, old); err == nil {
				t.Error("the incomplete file has replaced another")
			}
			if err := f.Close(); !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("close: %v", err)
			}
			w.ok(os.Remove(old))
			if _, err := other.Lookup(w.ctx, who, ids.RootInode, "old"); !errs.Has(err, errs.NotFound) {
				t.Errorf("a removed file on another node: %v", err)
			}
			if e.Attr.Alloc < 1<<20 || w.content() > tc.most || c.sess.ID() != session {
				t.Errorf("the file has %d bytes and the volume %d; session %d, was %d", e.Attr.Alloc, w.content(), c.sess.ID(), session)
			}
		})
	}
}

func TestMappingOverwritesAtAFullQuota(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	const quota = 64 << 10
	c.cfg.Quota = volumeQuota(quota)
	path := filepath.Join(w.mount(c).dir, "f")
	w.ok(os.WriteFile(path, make([]byte, quota), 0o644))
	w.ok(os.Truncate(path, 2*quota))
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	w.ok(err)
	m := w.mapped(f, quota)
	for _, text := range []string{"a", "b"} {
		m.store(0, strings.Repeat(text, quota))
		w.ok(unix.Msync(m.b, unix.MS_SYNC))
	}
	w.ok(f.Close())
}

// Other nodes report their free space late, and a flush does not make it available again meanwhile.
func TestStoredBlocksCountBeforeTheyAreReported(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.client(1)
	const room, piece = 4 << 20, 1 << 20
	w.limitDisks(c, room)
	ino, fh := w.file(c, "f")
	for off := uint64(0); off < 2*room; off += piece {
		if _, err := c.Write(w.ctx, who, ino, fh, off, bytes.Repeat([]byte{byte(off >> 20)}, piece), vfs.WriteInfo{}); err != nil {
			if !errs.Has(err, errs.NoSpace) || off < room-piece {
				t.Errorf("at %d: %v", off, err)
			}
			return
		}
		c.Replied(vfs.OpWrite, ino)
		w.ok(c.flusher.settle(w.ctx, who))
	}
	t.Errorf("%d bytes were stored in a room for %d", w.content(), room)
}

func TestPendingOverwritesHideNoHoles(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.manualClient(1)
	const half = 64 << 10
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, make([]byte, half))
	_, err := c.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: 2 * half})
	w.ok(err)
	w.ok(c.flusher.settle(w.ctx, who))
	c.cfg.Quota = volumeQuota(half)
	w.write(c, ino, fh, 0, make([]byte, half))
	if _, err := c.Write(w.ctx, who, ino, fh, half, make([]byte, half), vfs.WriteInfo{}); !errs.Has(err, errs.NoSpace) {
		t.Errorf("a write into the hole: %v", err)
	}
}
