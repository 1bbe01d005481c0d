package localcopy

import (
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// maxRuns is how many separate ranges of a file are sent. Beyond it the whole file is, so that its extents fit a commit.
	maxRuns = 2048
	// blocksAtOnce is how many blocks are uploaded concurrently.
	blocksAtOnce = 4
	// sharedBlock is the size, in bytes, of a block of small files. Reading one of them fetches all of it.
	sharedBlock = 128 << 10
)

// upload is the ranges of some content that the volume lacks.
type upload struct {
	data *content
	runs []run
}

type run struct{ from, to uint64 }

func (u upload) bytes() (n int64) {
	for _, r := range u.runs {
		n += int64(r.to - r.from)
	}
	return n
}

// difference returns what turns the first keep bytes of base, which may be unknown, into cur.
func difference(base, cur *content) (u upload, keep uint64) {
	u.data = cur
	for i := range cur.Chunks {
		if c := cur.chunk(i); c != 0 && c == base.chunk(i) {
			keep = min(uint64(i+1)*chunkSize, base.Size, cur.Size)
		}
	}
	for i := range cur.Chunks {
		from, to := uint64(i)*chunkSize, min(uint64(i+1)*chunkSize, cur.Size)
		switch last := len(u.runs) - 1; {
		case from < keep && cur.chunk(i) == base.chunk(i), from >= keep && cur.chunk(i) == 0:
		case last >= 0 && u.runs[last].to == from:
			u.runs[last].to = to
		default:
			u.runs = append(u.runs, run{from, to})
		}
	}
	if len(u.runs) > maxRuns {
		return upload{cur, []run{{0, cur.Size}}}, 0
	}
	return u, keep
}

// packer stores the content of one commit as blocks.
type packer struct {
	chunks   *chunkStore
	onStored func(bytes int) // called for each uploaded block, concurrently
	ctx      context.Context
	batch    Batch
	group    *errgroup.Group
	inline   bool // everything fits into the log entry

	shared []byte
	name   *ids.BlockName // of shared, once it is stored
}

func newPacker(ctx context.Context, b Batch, chunks *chunkStore, bytes int64, onStored func(bytes int)) *packer {
	p := &packer{chunks: chunks, onStored: onStored, batch: b, inline: bytes <= meta.MaxInline, name: new(ids.BlockName)}
	p.group, p.ctx = errgroup.WithContext(ctx)
	p.group.SetLimit(blocksAtOnce)
	return p
}

// add returns the extents of an upload. Their blocks have names once finish has succeeded.
func (p *packer) add(u upload) (extents []meta.Extent, err error) {
	for _, r := range u.runs {
		for off := r.from; off < r.to; off += ids.MaxBlock {
			if p.ctx.Err() != nil {
				return nil, context.Cause(p.ctx)
			}
			data := make([]byte, min(r.to-off, ids.MaxBlock))
			if _, err := p.chunks.read(u.data, nil, data, off); err != nil {
				return nil, err
			}
			e := meta.Extent{Off: off, Len: uint32(len(data))}
			switch {
			case p.inline:
				e.Data = data
			case len(data) >= sharedBlock:
				e.Block = new(ids.BlockName)
				p.store(data, e.Block)
			default:
				if len(p.shared)+len(data) > sharedBlock {
					p.storeShared()
				}
				e.Block, e.From, p.shared = p.name, uint32(len(p.shared)), append(p.shared, data...)
			}
			extents = append(extents, e)
		}
	}
	return extents, nil
}

func (p *packer) store(data []byte, name *ids.BlockName) {
	p.group.Go(func() (err error) {
		if *name, err = p.batch.Store(p.ctx, data); err == nil {
			p.onStored(len(data))
		}
		return err
	})
}

func (p *packer) storeShared() {
	if len(p.shared) > 0 {
		p.store(p.shared, p.name)
		p.shared, p.name = nil, new(ids.BlockName)
	}
}

func (p *packer) finish() error {
	p.storeShared()
	return p.group.Wait()
}
