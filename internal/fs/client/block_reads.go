package client

import (
	"context"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// piece is a part of an answer that comes from a block.
type piece struct {
	name ids.BlockName
	from uint32
	dst  []byte
	at   Place
}

// lender is an optional interface of Blocks. The borrower reports when it is done with a block, and whether it
// reads the whole block only once.
type lender interface {
	Borrow(ctx context.Context, name ids.BlockName, once bool) (data []byte, done func(), err error)
}

// borrow gets the block that a piece comes from.
func (cc *contentCache) borrow(ctx context.Context, p *piece) (data []byte, done func(), err error) {
	if cc.cfg.User != nil {
		ctx = At(ctx, p.at)
	}
	if l, ok := cc.cfg.Blocks.(lender); ok {
		return l.Borrow(ctx, p.name, len(p.dst) == ids.MaxBlock)
	}
	data, err = cc.cfg.Blocks.Get(ctx, p.name)
	return data, func() {}, err
}

// maxExtentReads bounds the extents that a client node reads at a time for one request.
const maxExtentReads = 8

// rangeOf returns the request for a piece.
func (cc *contentCache) rangeOf(p *piece, access blockrange.Access) blockrange.Range {
	r := blockrange.Range{Name: p.name, From: p.from, Dst: p.dst, Expected: access.Expected(p.at.Size, p.at.Off+uint64(len(p.dst)))}
	if cc.cfg.User != nil && r.Most(int(p.at.Size)) { // the extent is all of the block that this node can get
		r.Expected = max(r.Expected, p.at.Size)
	}
	return r
}

// readPieces fills the pieces, which are parts of buf, from their blocks. With mayLend, a piece that is all of buf may be
// lent to the request instead. After an error it returns the piece that could not be read.
func (cc *contentCache) readPieces(ctx context.Context, req vfs.Request, pieces []piece, buf []byte, access blockrange.Access, mayLend bool) (failed *piece, err error) {
	switch {
	case len(pieces) == 0:
		return nil, nil
	case len(pieces) == 1:
		return &pieces[0], cc.readPiece(ctx, &pieces[0], access, func(data []byte, done func()) bool {
			lent := mayLend && len(data) == len(buf) && req.Lend(buf, data)
			if lent {
				req.AfterReply(done)
			}
			return lent
		})
	case cc.cfg.User != nil:
		return cc.readExtents(ctx, pieces, access)
	}
	ranges := make([]blockrange.Range, len(pieces))
	for i := range pieces {
		ranges[i] = cc.rangeOf(&pieces[i], access)
	}
	i, err := blockrange.Read(ctx, cc.cfg.Blocks, ranges)
	return &pieces[i], err
}

// readPiece fills one piece. If it gets the whole block for that, it first offers the bytes to lend, which may be nil.
func (cc *contentCache) readPiece(ctx context.Context, p *piece, access blockrange.Access, lend func(data []byte, done func()) bool) error {
	r := cc.rangeOf(p, access)
	if !r.Most(ids.MaxBlock) {
		if cc.cfg.User != nil {
			ctx = At(ctx, p.at)
		}
		return blockrange.ReadOne(ctx, cc.cfg.Blocks, r)
	}
	block, done, err := cc.borrow(ctx, p)
	if err != nil {
		return err
	}
	data, err := r.Cut(block)
	if err != nil || lend == nil || !lend(data, done) {
		copy(p.dst, data)
		done()
	}
	return err
}

// readExtents is readPieces on a client node, where each piece needs a request of its own.
func (cc *contentCache) readExtents(ctx context.Context, pieces []piece, access blockrange.Access) (failed *piece, err error) {
	var first sync.Once
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxExtentReads)
	for i := range pieces {
		g.Go(func() error {
			why := cc.readPiece(ctx, &pieces[i], access, nil)
			if why != nil {
				first.Do(func() { failed, err = &pieces[i], why })
			}
			return why
		})
	}
	_ = g.Wait() // first has recorded the error with its piece
	return failed, err
}
