package hostfs

import (
	"bytes"
	"context"
	"hash/crc32"
	"math"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The kernel writes a changed page of a shared mapping back whole. That undoes what a program on another node has
// written to the page since the kernel read it, and no system call reports an error. A view therefore keeps a checksum
// of each block that its kernel may map, and the file's node compares the file with it before a write-back.

const (
	// sumBlock is the number of bytes that one checksum covers. It divides every page size.
	sumBlock = 4096
	// sumsPerGroup is the number of adjacent checksums that are allocated together.
	sumsPerGroup = 256
)

var errOverwritten = errs.E(errs.IO, "", "", "and its shared mapping of one of them has overwritten the changes of a program on another node; keep such a file in /unum")

// blockSum is never 0. Trailing zeros do not count, because the kernel fills a file's last page with them.
func blockSum(block []byte) uint32 {
	return max(crc32.ChecksumIEEE(bytes.TrimRight(block, "\x00")), 1)
}

// blockSums has the checksums of what the kernel caches of one file, by group. A checksum of 0 is unknown.
type blockSums map[uint64]*[sumsPerGroup]uint32

// record notes data that begins at the start of a block.
func (s blockSums) record(off uint64, data []byte) {
	n := off / sumBlock
	for block := range slices.Chunk(data, sumBlock) {
		if s[n/sumsPerGroup] == nil {
			s[n/sumsPerGroup] = new([sumsPerGroup]uint32)
		}
		s[n/sumsPerGroup][n%sumsPerGroup] = blockSum(block)
		n++
	}
}

// lookup returns the checksums of the blocks of a range that begins at the start of a block.
func (s blockSums) lookup(off uint64, length int) []uint32 {
	sums := make([]uint32, (length+sumBlock-1)/sumBlock)
	for i := range sums {
		n := off/sumBlock + uint64(i)
		if group := s[n/sumsPerGroup]; group != nil {
			sums[i] = group[n%sumsPerGroup]
		}
	}
	return sums
}

// forget drops the checksums of the blocks that the bytes from off up to end touch.
func (s blockSums) forget(off, end uint64) {
	if off >= end {
		return
	}
	first, last := off/sumBlock, (end-1)/sumBlock
	clearGroup := func(g uint64) {
		if group, base := s[g], g*sumsPerGroup; group != nil && base <= last && first < base+sumsPerGroup {
			clear(group[max(first, base)-base : min(last-base+1, sumsPerGroup)])
		}
	}
	if (last-first)/sumsPerGroup > uint64(len(s)) {
		for g := range s {
			clearGroup(g)
		}
		return
	}
	for g := first / sumsPerGroup; g <= last/sumsPerGroup; g++ {
		clearGroup(g)
	}
}

// mappable reports whether a handle with these flags allows a writable shared mapping.
func mappable(flags uint32) bool { return flags&unix.O_ACCMODE == unix.O_RDWR }

// startSums makes sure that checksums are kept for a file that has been opened with flags. It reports whether the
// kernel must drop its pages, because they have none. The caller holds v.mu.
func (v *view) startSums(ino ids.Inode, flags uint32) bool {
	if flags&unix.O_TRUNC != 0 {
		clear(v.sums[ino])
	}
	if !mappable(flags) || v.sums[ino] != nil {
		return false
	}
	v.sums[ino] = blockSums{}
	return true
}

// stopSums drops a file's checksums once no mapping of it is possible. The caller holds v.mu.
func (v *view) stopSums(ino ids.Inode) {
	if v.sums[ino] != nil && !slices.ContainsFunc(v.handlesOf(ino), func(fh uint64) bool { return v.files[fh] != nil && mappable(v.files[fh].flags) }) {
		delete(v.sums, ino)
	}
}

// forgetSums is called around a change that the view makes other than by a write-back.
func (v *view) forgetSums(ino ids.Inode, off, end uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.sums[ino].forget(off, end)
}

// Read returns content.
func (v *view) Read(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, buf []byte) (int, error) {
	n, err := v.Tree.Read(ctx, req, ino, fh, off, buf)
	v.mu.Lock()
	defer v.mu.Unlock()
	if sums, f := v.sums[ino], v.files[fh]; sums != nil && f != nil {
		sums.forget(off, off+uint64(len(buf)))
		if fillsCache := f.cached && f.flags&unix.O_DIRECT == 0; fillsCache && off%sumBlock == 0 && len(buf)%sumBlock == 0 {
			sums.record(off, buf[:n])
		}
	}
	return n, err
}

// SetAttr changes attributes.
func (v *view) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, s vfs.SetAttr) (vfs.Entry, error) {
	if s.Mask&meta.SetSize != 0 {
		defer v.forgetSums(ino, s.Size, math.MaxUint64)
	}
	return v.Tree.SetAttr(ctx, req, ino, fh, s)
}

// Fallocate changes how space is taken.
func (v *view) Fallocate(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off, length uint64, mode uint32) error {
	if mode&^unix.FALLOC_FL_KEEP_SIZE != 0 {
		defer v.forgetSums(ino, off, off+length)
	}
	return v.Tree.Fallocate(ctx, req, ino, fh, off, length, mode)
}

// writeChecked is Tree.Write, and notices a write-back that has undone another program's changes.
func (v *view) writeChecked(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	end := off + uint64(len(data))
	if !w.FromCache || off%sumBlock != 0 {
		if w.Append { // the file's node chooses the offset
			end = math.MaxUint64
		}
		v.forgetSums(ino, off, end)
		defer v.forgetSums(ino, off, end)
		return v.Tree.Write(ctx, req, ino, fh, off, data, w)
	}
	v.mu.Lock()
	expected := v.sums[ino].lookup(off, len(data))
	v.mu.Unlock()
	a, err := v.write(ctx, fh, request{Off: off, Sums: expected}, data, w)
	if a.Overwrote {
		v.overwrites.Add(1)
		v.failIfStrict(ctx, errOverwritten)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if sums := v.sums[ino]; sums != nil && err == nil && a.N == uint64(len(data)) {
		sums.record(off, data)
	} else {
		sums.forget(off, end)
	}
	return int(a.N), err
}

// Overwrites counts the write-backs of the view's shared mappings that have undone changes from another node.
func (v *View) Overwrites() uint64 { return v.view.overwrites.Load() }

// writeBack is write for the pages of a mapping. It also reports whether somebody else had changed any of them.
func (s *Server) writeBack(fd int, data []byte, q *request) (done int, overwrote bool, err error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return 0, false, err
	}
	turn := &s.writeBacks[st.Ino%uint64(len(s.writeBacks))] // else two nodes could both compare before either writes
	turn.Lock()
	defer turn.Unlock()
	current := make([]byte, len(data))
	if _, err := unix.Pread(fd, current, int64(q.Off)); err == nil {
		for i := 0; i < len(q.Sums) && i*sumBlock < len(data); i++ {
			from, to := i*sumBlock, min((i+1)*sumBlock, len(data))
			if q.Sums[i] != 0 && q.Sums[i] != blockSum(current[from:to]) && !bytes.Equal(current[from:to], data[from:to]) {
				overwrote = true
			}
		}
	}
	done, err = write(fd, data, q)
	return done, overwrote, err
}
