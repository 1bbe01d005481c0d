package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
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

// readPieces fills the pieces, which are parts of buf, from their blocks. With mayLend, a piece that is all of buf may be
// lent to the request instead. After an error it returns the piece that could not be read.
func (cc *contentCache) readPieces(ctx context.Context, req vfs.Request, pieces []piece, buf []byte, mayLend bool) (failed *piece, err error) {
	for i := range pieces {
		p := &pieces[i]
		b, done, err := cc.borrow(ctx, p)
		if err != nil {
			return p, err
		}
		if int(p.from)+len(p.dst) > len(b) {
			done()
			return p, errs.E(errs.Corrupt, "read", "", "block %x has %d bytes, but the metadata refers to %d", p.name[:4], len(b), int(p.from)+len(p.dst))
		}
		b = b[p.from:][:len(p.dst)]
		if len(b) == len(buf) && mayLend && req.Lend(buf, b) {
			req.AfterReply(done)
			break
		}
		copy(p.dst, b)
		done()
	}
	return nil, nil
}
