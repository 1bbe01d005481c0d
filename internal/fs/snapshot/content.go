package snapshot

import (
	"context"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sparse"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/store/blockrange"
)

const (
	// pageExtents is how many extents are read at a time, and pageData of how many bytes of
	// their own about.
	pageExtents = 64
	pageData    = 1 << 20
)

// Blocks fetches content.
type Blocks interface {
	Get(ctx context.Context, name ids.BlockName) ([]byte, error)
}

// extents calls f with the extents of a file from off on, in order, until it returns false.
func extents(v meta.View, ino ids.Inode, off uint64, f func(e *meta.Extent) bool) error {
	for more := true; more; {
		var es []meta.Extent
		var err error
		if es, more, err = v.Extents(ino, off, pageExtents, pageData); err != nil {
			return err
		}
		for i := range es {
			if !f(&es[i]) {
				return nil
			}
			off = es[i].End()
		}
	}
	return nil
}

// Read fills buf from off as far as the file reaches.
func (t *Tree) Read(ctx context.Context, _ vfs.Request, ino ids.Inode, _, off uint64, buf []byte) (n int, err error) {
	err = t.cfg.Waits.Retry(ctx, func() (err error) { n, err = t.readMoved(ctx, ino, off, buf); return err })
	return n, err
}

// readMoved is read that follows relocated content.
func (t *Tree) readMoved(ctx context.Context, ino ids.Inode, off uint64, buf []byte) (int, error) {
	var missed *ids.BlockName
	for {
		n, block, err := t.read(ctx, ino, off, buf)
		if block == nil || missed != nil && *missed == *block {
			return n, err
		}
		missed = block // compaction may have moved its bytes since the extents were read
	}
}

// read is one attempt of Read. If a block cannot be fetched it returns its name with the error.
func (t *Tree) read(ctx context.Context, ino ids.Inode, off uint64, buf []byte) (int, *ids.BlockName, error) {
	var parts []meta.Extent
	var ranges []blockrange.Range
	n := 0
	err := t.see(ctx, ino, func(v meta.View, own ids.Inode) error {
		a, err := v.GetAttr(own)
		if err != nil || off >= a.Size {
			return err
		}
		n = int(min(uint64(len(buf)), a.Size-off))
		end := off + uint64(n)
		access := t.streams.Classify(ino, off, end, a.Size)
		return extents(v, own, off, func(e *meta.Extent) bool {
			if e.Off >= end {
				return false
			}
			if p := e.Part(off, end); p.Block == nil {
				parts = append(parts, p)
			} else {
				ranges = append(ranges, blockrange.Range{Name: *p.Block, From: p.From, Dst: buf[p.Off-off:][:p.Len], Expected: access.Expected(e.Len, p.End())})
			}
			return e.End() < end
		})
	})
	if err != nil {
		return 0, nil, err
	}
	clear(buf[:n])
	for _, e := range parts {
		copy(buf[e.Off-off:][:e.Len], e.Data)
	}
	if i, err := blockrange.Read(ctx, t.cfg.Blocks, ranges); err != nil {
		return 0, &ranges[i].Name, err
	}
	return n, nil, nil
}

// Seek finds data or a hole.
func (t *Tree) Seek(ctx context.Context, _ vfs.Request, ino ids.Inode, _, off uint64, whence uint32) (at uint64, err error) {
	err = t.see(ctx, ino, func(v meta.View, own ids.Inode) error {
		a, err := v.GetAttr(own)
		if err == nil {
			at, err = sparse.Seek(off, a.Size, whence, func(off uint64, whence uint32) (uint64, error) { return seekByte(v, own, off, whence) })
		}
		return err
	})
	return at, err
}

// seekByte is Seek to the byte, from an offset within the file.
func seekByte(v meta.View, ino ids.Inode, off uint64, whence uint32) (uint64, error) {
	const seekData = 3
	at, data := off, false // data is at at
	err := extents(v, ino, off, func(e *meta.Extent) bool {
		switch {
		case whence == seekData:
			at, data = max(at, e.Off), true
			return false
		case e.Off > at:
			return false
		}
		at = e.End()
		return true
	})
	if err == nil && whence == seekData && !data {
		return 0, syscall.ENXIO
	}
	return at, err
}
