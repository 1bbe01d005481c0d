package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/store/blockrange"
)

const (
	// maxReadAhead is how many bytes are fetched ahead of a sequential uncached reader. The block cache holds
	// that much for about eight readers.
	maxReadAhead = 3 * ids.MaxBlock
	// blocksAhead bounds the blocks of a volume that are being fetched ahead. Further ones wait for their reader.
	blocksAhead = 8
)

// stream tracks the sequential reads of a handle.
type stream struct {
	start, next uint64 // the range that was read in sequence
	fetched     uint64 // the end of what was fetched ahead
}

// advance records a read of [off, end) and returns the range to fetch ahead. The range grows with what was read
// before, so a single read fetches nothing. Concurrent reads may arrive slightly out of order.
func (s *stream) advance(off, end uint64) (from, to uint64) {
	if slack := 4 * (end - off); s.next == 0 || off > s.next+slack || off+slack < s.next {
		*s = stream{start: off, next: end}
		return 0, 0
	}
	s.start, s.next = min(s.start, off), max(s.next, end)
	from, to = max(s.next, s.fetched), s.next+min(s.next-s.start, maxReadAhead)
	s.fetched = max(s.fetched, to)
	return from, to
}

// readAhead starts to fetch the blocks behind a sequential read into the block cache. Blocks never change, so
// this needs no lease.
func (cc *contentCache) readAhead(h *handle, off uint64, n int) {
	h.mu.Lock()
	from, to := h.stream.advance(off, off+uint64(n))
	h.mu.Unlock()
	h.in.mu.Lock()
	defer h.in.mu.Unlock()
	if h.in.knowsExtents(from, to) {
		cc.fetchBlocksAhead(h.in, from, to)
	} else if cc.reserveAhead() {
		go cc.loadAhead(h.in, from, to)
	}
}

// reserveAhead counts a fetch in readingAhead, unless there are too many.
func (cc *contentCache) reserveAhead() bool {
	if cc.readingAhead.Add(1) > blocksAhead {
		cc.readingAhead.Add(-1)
		return false
	}
	return true
}

// loadAhead is fetchBlocksAhead for a range whose extents are not loaded yet.
func (cc *contentCache) loadAhead(in *inode, from, to uint64) {
	defer cc.readingAhead.Add(-1)
	ctx, cancel := opctx.Bounded(context.Background())
	defer cancel()
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.hold.Mode() != server.None && cc.loadLocked(ctx, in, from, to) == nil { // otherwise the reader gets the error
		cc.fetchBlocksAhead(in, from, to)
	}
}

// fetchBlocksAhead starts to fetch the blocks that begin in [from, to). The caller holds in.mu.
func (cc *contentCache) fetchBlocksAhead(in *inode, from, to uint64) {
	access := blockrange.Access{Sequential: true, FileSize: in.attr.Size}
	for e := range in.content.extents.Range(from, to) {
		if e.Block == nil || e.Off < from { // an earlier call or the reader has asked for it
			continue
		}
		if cc.cfg.User == nil && access.Expected(e.Len, e.Off) < blockrange.LongExtent { // it will be read by range
			continue
		}
		if !cc.reserveAhead() {
			return
		}
		go cc.fetchAhead(&piece{name: *e.Block, at: Place{in.ino, e.Off, e.Len}}, access)
	}
}

func (cc *contentCache) fetchAhead(p *piece, access blockrange.Access) {
	defer cc.readingAhead.Add(-1)
	ctx, cancel := opctx.Bounded(context.Background())
	defer cancel()
	_ = cc.readPiece(ctx, p, access, nil) // the reader gets the error
}
