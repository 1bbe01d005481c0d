package txfs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sparse"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// maxRuns bounds the files that have a run. Each run holds at most a block.
	maxRuns = 16
	// maxStoring is how many blocks are stored at once; further writes wait.
	maxStoring = 8
	// ownBlock is the length from which a run gets a block of its own, in bytes.
	ownBlock = ids.MaxBlock / 4
	// extentPage is how many extents are read at a time.
	extentPage = 32
)

// run is contiguous content that overrides a file's extents. It never crosses a multiple of the block size, so
// equal files give equal blocks.
type run struct {
	off  uint64
	data []byte
}

func (r *run) end() uint64 { return r.off + uint64(len(r.data)) }

// block is a block that the transaction has written.
type block struct {
	placeholder ids.BlockName
	name        ids.BlockName
	data        []byte // nil once it is stored and has a name
}

func (v *View) newBlock(data []byte) *block {
	b := &block{placeholder: v.nonce, data: data}
	binary.BigEndian.PutUint64(b.placeholder[:], uint64(len(v.blocks)))
	v.blocks = append(v.blocks, b)
	v.memory += recordCost
	return b
}

// blockOf returns the block of an extent with a placeholder, or nil for the base's extents.
func (v *View) blockOf(e *meta.Extent) *block {
	if e.Block == nil || !bytes.Equal(e.Block[8:], v.nonce[8:]) {
		return nil
	}
	return v.blocks[binary.BigEndian.Uint64(e.Block[:])]
}

// store saves a complete block in the background.
func (v *View) store(id ids.Volume, b *block) {
	v.storing++
	v.stores.Go(func() {
		var name ids.BlockName
		err := v.call(func(ctx context.Context) (err error) { name, err = v.cfg.Source.Store(ctx, id, b.data); return err })
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.storing--; err == nil {
			b.name, b.data = name, nil
		}
		v.wake()
	})
}

// storePacks stores the open pack of each volume.
func (v *View) storePacks() {
	for _, vol := range v.volumes {
		if vol.pack != nil {
			v.store(vol.id, vol.pack)
		}
		vol.pack = nil
	}
	v.packed = 0
}

// endRun moves a file's run, if it has one, to a block.
func (v *View) endRun(ino ids.Inode) error {
	r, vol := v.runs[ino], v.volumes[ino.Volume()]
	if r == nil {
		return nil
	}
	delete(v.runs, ino)
	e := meta.Extent{Off: r.off, Len: uint32(len(r.data))}
	if e.Len >= ownBlock {
		b := v.newBlock(r.data)
		e.Block = &b.placeholder
		v.store(vol.id, b)
		return vol.draft.Place(ino, e)
	}
	if v.packed+len(r.data) > ids.MaxBlock {
		v.storePacks()
	}
	if v.packed += len(r.data); vol.pack == nil {
		vol.pack = v.newBlock(nil)
	}
	e.Block, e.From = &vol.pack.placeholder, uint32(len(vol.pack.data))
	vol.pack.data = extend(vol.pack.data, r.data)
	return vol.draft.Place(ino, e)
}

// extend is append for a buffer that may grow to a block. It copies less often.
func extend(buf, data []byte) []byte {
	if len(buf)+len(data) > cap(buf) {
		buf = append(make([]byte, 0, min(len(data)+4*len(buf), ids.MaxBlock)), buf...)
	}
	return append(buf, data...)
}

// buffer adds data that lies within one block to a file's run.
func (v *View) buffer(ino ids.Inode, off uint64, data []byte) error {
	r := v.runs[ino]
	if r == nil || off < r.off || off > r.end() {
		evicted := ino
		if r == nil && len(v.runs) >= maxRuns {
			evicted = slices.Max(slices.Collect(maps.Keys(v.runs)))
		}
		if err := v.endRun(evicted); err != nil {
			return err
		}
		r = &run{off: off}
		v.runs[ino] = r
	}
	n := copy(r.data[off-r.off:], data)
	if r.data = extend(r.data, data[n:]); r.end()%ids.MaxBlock == 0 {
		return v.endRun(ino)
	}
	return nil
}

// Write changes content. The kernel knows the file's true size, so appends need no care.
func (v *View) Write(_ context.Context, req vfs.Request, ino ids.Inode, _, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	err := v.do(ino, func(vol *volume) (err error) {
		for (v.storing >= maxStoring || v.storing > 0 && v.cfg.Journal.Crowded()) && err == nil {
			req.Waits()
			err = v.wait(v.ctx)
		}
		if err == nil && v.cfg.Journal.Crowded() {
			req.Waits()
			v.cfg.Journal.Compact(v.cfg.Source.ID(), v.describeContent)
			err = v.usable()
		}
		if err == nil && !w.FromCache {
			_, err = vol.dropPrivileges(req, ino, w.KillPriv)
		}
		var a meta.Attr
		if err == nil {
			a, err = vol.apply(meta.Op{Kind: meta.OpWrite, Ino: ino, Size: off + uint64(len(data))})
		}
		if err == nil {
			v.note(lostfound.Record{Kind: lostfound.Write, Ino: ino, Off: off, Data: data, Time: a.Mtime})
		}
		for rest := data; len(rest) > 0 && err == nil; {
			n := min(uint64(len(rest)), ids.MaxBlock-off%ids.MaxBlock)
			err = v.buffer(ino, off, rest[:n])
			off, rest = off+n, rest[n:]
		}
		return v.fatal(errs.Wrap(err, "write", ""))
	})
	if err != nil {
		return 0, err
	}
	return len(data), nil
}

// Fallocate punches holes and extends files. It reserves no space.
func (v *View) Fallocate(_ context.Context, req vfs.Request, ino ids.Inode, _, off, length uint64, mode uint32) error {
	const zeroes = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_ZERO_RANGE
	switch {
	case mode&^(zeroes|unix.FALLOC_FL_KEEP_SIZE) != 0:
		return errs.NotSupported.Err()
	case off+length > meta.MaxFile:
		return errs.TooLarge.Err()
	}
	return v.do(ino, func(vol *volume) error {
		a, err := vol.dropPrivileges(req, ino, req.Uid != 0)
		if err == nil && mode&zeroes != 0 {
			if err = v.endRun(ino); err == nil {
				_, err = vol.apply(meta.Op{Kind: meta.OpPunch, Ino: ino, Off: off, Len: length})
			}
		}
		if err == nil && mode&unix.FALLOC_FL_KEEP_SIZE == 0 && off+length > a.Size {
			if a, err = vol.apply(meta.Op{Kind: meta.OpWrite, Ino: ino, Size: off + length}); err == nil {
				v.noteAttr(a)
			}
		}
		return err
	})
}

// extents calls f with a file's extents that end after off, until it returns false.
func (vol *volume) extents(ino ids.Inode, off uint64, f func(meta.Extent) bool) error {
	return eachExtent(vol.draft.View, ino, off, extentPage, f)
}

// eachExtent is extents for any view. It reads n extents at first.
func eachExtent(view meta.View, ino ids.Inode, off uint64, n int, f func(meta.Extent) bool) error {
	for ; ; n = min(4*n, opExtents) {
		page, more, err := view.Extents(ino, off, n, ids.MaxBlock)
		for _, e := range page {
			if off = e.End(); !f(e) {
				return nil
			}
		}
		if err != nil || !more {
			return err
		}
	}
}

// Read reads content.
func (v *View) Read(_ context.Context, req vfs.Request, ino ids.Inode, _, off uint64, buf []byte) (n int, err error) {
	var parts []meta.Extent // a later one overrides
	err = v.do(ino, func(vol *volume) error {
		a, err := vol.draft.GetAttr(ino)
		end := min(a.Size, off+uint64(len(buf)))
		if err != nil || off >= end {
			return err
		}
		n = int(end - off)
		err = vol.extents(ino, off, func(e meta.Extent) bool {
			if b := v.blockOf(&e); b != nil && b.data != nil {
				e.Block, e.Data = nil, b.data[e.From:][:e.Len]
			} else if b != nil {
				e.Block = &b.name
			}
			if e.Off < end {
				parts = append(parts, e.Part(off, end))
			}
			return e.End() < end
		})
		if r := v.runs[ino]; r != nil && r.off < end && off < r.end() {
			e := meta.Extent{Off: r.off, Len: uint32(len(r.data)), Data: r.data}.Part(off, end)
			e.Data = bytes.Clone(e.Data)
			parts = append(parts, e)
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	clear(buf[:n])
	for _, e := range parts {
		data := e.Data
		if e.Block != nil {
			if err := v.callFor(req, func(ctx context.Context) (err error) { data, err = v.cfg.Source.Read(ctx, ino, e); return err }); err != nil {
				return 0, err
			}
		}
		copy(buf[e.Off-off:][:e.Len], data)
	}
	return n, nil
}

// Seek finds data or a hole.
func (v *View) Seek(_ context.Context, _ vfs.Request, ino ids.Inode, _, off uint64, whence uint32) (uint64, error) {
	err := v.do(ino, func(vol *volume) error {
		a, err := vol.draft.GetAttr(ino)
		if err = cmp.Or(err, v.endRun(ino)); err != nil {
			return err
		}
		off, err = sparse.Seek(off, a.Size, whence, func(off uint64, whence uint32) (uint64, error) { return vol.seekByte(ino, off, whence) })
		return err
	})
	return off, err
}

// seekByte is Seek to the byte, from an offset within the file.
func (vol *volume) seekByte(ino ids.Inode, off uint64, whence uint32) (uint64, error) {
	found := whence == unix.SEEK_HOLE
	err := vol.extents(ino, off, func(e meta.Extent) bool {
		if whence == unix.SEEK_DATA {
			off, found = max(off, e.Off), true
		} else if e.Off <= off {
			off = e.End()
		}
		return off == e.End()
	})
	if err == nil && !found {
		return 0, syscall.ENXIO
	}
	return off, err
}
