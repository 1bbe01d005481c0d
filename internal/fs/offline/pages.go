package offline

import (
	"context"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/inodestate"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// directWrites lists the writes to the local copy that have bypassed pages which the kernel may still have. A mapping's
// page comes back whole, and must not undo them.
type directWrites struct {
	mu     sync.Mutex
	byFile map[ids.Inode]*bypassed
}

type bypassed struct {
	inodestate.Pages
	writes int
}

// writeDirect applies a write that bypasses the page cache. The caller runs finish, unless it is nil, after it has left
// the gate.
func (v *volume) writeDirect(op meta.Op) (finish func(context.Context) error, err error) {
	d, k := &v.direct, v.t.kernel
	d.mu.Lock()
	defer d.mu.Unlock()
	a, err := v.local.Editor.Apply(op)
	if err != nil || k == nil {
		return nil, err
	}
	size := uint64(len(op.Value))
	if op.Off == localcopy.AtEnd {
		op.Off = a.Size - size
	}
	b := d.byFile[op.Ino]
	if b == nil {
		b = &bypassed{}
		d.byFile[op.Ino] = b
	}
	b.writes++
	b.WritePast(op.Off, op.Off+size)
	return func(ctx context.Context) error {
		_, err := k.InvalidateInode(op.Ino, int64(op.Off), int64(size))
		v.awaitWriteBacks(context.WithoutCancel(ctx), op.Ino)
		d.mu.Lock()
		defer d.mu.Unlock()
		b.WrittenPast(op.Off, op.Off+size)
		if b.writes--; b.writes == 0 {
			delete(d.byFile, op.Ino)
		}
		return err
	}, nil
}

// readLocal reads the local copy, and records which of those writes the kernel's new pages include.
func (v *volume) readLocal(req vfs.Request, ino ids.Inode, off uint64, buf []byte) (int, error) {
	for {
		n, err := v.local.View.Read(ino, buf, off)
		if err != nil || !req.FillsPages || req.InProcess || !v.direct.filled(ino, off, off+uint64(len(buf))) {
			return n, err
		}
		// The read may have preceded the write. The loop ends because each write waits for these locked pages.
	}
}

func (d *directWrites) filled(ino ids.Inode, lo, hi uint64) (wasStale bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	b := d.byFile[ino]
	return b != nil && b.Filled(lo, hi)
}

// writeBack applies those parts of a mapping's pages that are not older than such a write.
func (v *volume) writeBack(op meta.Op) (err error) {
	d := &v.direct
	d.mu.Lock()
	defer d.mu.Unlock()
	for from, end := op.Off, op.Off+uint64(len(op.Value)); from < end && err == nil; {
		to := end
		if b := d.byFile[op.Ino]; b != nil {
			from, to = b.Current(from, end)
		}
		if part := op; from < to {
			part.Off, part.Value = from, op.Value[from-op.Off:to-op.Off]
			_, err = v.local.Editor.Apply(part)
		}
		from = to
	}
	return err
}
