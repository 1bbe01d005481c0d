package client

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/server"
)

// fillable is Blocks on disks that other programs can fill.
type fillable struct {
	Blocks
	full atomic.Bool
}

func (f *fillable) Put(ctx context.Context, data []byte) (ids.BlockName, error) {
	if f.full.Load() {
		return ids.BlockName{}, errs.NoSpace.Err()
	}
	return f.Blocks.Put(ctx, data)
}

// The disks fill between a write and its flush, and another node wants the file for longer than a session lasts.
func TestFullDisksCostNoSession(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	c, other, disks := w.client(2), w.client(3), &fillable{Blocks: w.b}
	c.cfg.Blocks = disks
	clean, _ := w.file(c, "clean")
	large, fh := w.file(c, "large")
	small, smallHandle := w.file(c, "small")
	session, content := c.sess.ID(), bytes.Repeat([]byte("x"), 1<<20)
	disks.full.Store(true)
	w.write(c, large, fh, 0, content)
	w.write(c, small, smallHandle, 0, []byte("later"))

	ctx, cancel := context.WithTimeout(w.ctx, 2*server.Term+3*time.Second) // an ignored recall ends a session after two terms
	defer cancel()
	if e, err := other.GetAttr(ctx, who, large); err == nil || ctx.Err() == nil {
		t.Errorf("another node sees %d bytes: %v", e.Attr.Size, err)
	}
	_, err := other.GetAttr(w.ctx, who, clean)
	w.ok(err)
	if err := c.Fsync(w.ctx, who, large, fh, false); !errs.Has(err, errs.NoSpace) {
		t.Errorf("fsync: %v", err)
	}

	disks.full.Store(false)
	for ino, size := range map[ids.Inode]int{large: len(content), small: len("later")} {
		if e, err := other.GetAttr(w.ctx, who, ino); err != nil || e.Attr.Size != uint64(size) {
			t.Errorf("with space, inode %d has %d bytes: %v", ino, e.Attr.Size, err)
		}
	}
	if c.sess.ID() != session {
		t.Error("the session was lost")
	}
}
