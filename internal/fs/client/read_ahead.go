package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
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
	es := h.in.content.extents
	for i := es.From(from); i < len(es) && es[i].Off < to; i++ {
		if es[i].Block == nil || es[i].Off < from { // an earlier call or the reader has asked for it
			continue
		}
		if cc.readingAhead.Add(1) > blocksAhead {
			cc.readingAhead.Add(-1)
			return
		}
		go cc.fetchAhead(&piece{name: *es[i].Block, at: Place{h.in.ino, es[i].Off, es[i].Len}})
	}
}

func (cc *contentCache) fetchAhead(p *piece) {
	defer cc.readingAhead.Add(-1)
	ctx, cancel := opctx.Bounded(context.Background())
	defer cancel()
	if _, done, err := cc.borrow(ctx, p); err == nil { // otherwise the reader gets the error
		done()
	}
}
