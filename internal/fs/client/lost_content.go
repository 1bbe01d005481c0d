package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
)

// LostBase reads the committed content under one file's lost changes. Compaction may have moved that content since
// it was set aside, so a range whose block is gone is read through the volume's extents if the file is unchanged.
type LostBase struct {
	File      lostfound.File
	Get       func(context.Context, ids.BlockName) ([]byte, error)
	Committed func(context.Context, *lostfound.File) ([]meta.Extent, bool, error) // see Tree.Committed

	current journal.Extents
	fetched bool                   // current is set
	changed bool                   // the volume no longer has the content
	missing map[ids.BlockName]bool // blocks that the volume names and no node has
}

// Read calls emit for the parts of e that are not holes. Its data is nil for a part that is stored nowhere.
func (b *LostBase) Read(ctx context.Context, e meta.Extent, emit func(part meta.Extent, data []byte) error) error {
	if e.Hole() {
		return nil
	}
	if e.Block == nil {
		return emit(e, e.Data)
	}
	data, err := b.Get(At(ctx, Place{b.File.Attr.Ino, e.Off, e.Len}), *e.Block)
	switch {
	case errs.Has(err, errs.IO):
		return b.readMoved(ctx, e, emit)
	case err != nil:
		return err
	case uint64(e.From)+uint64(e.Len) > uint64(len(data)):
		return errs.E(errs.Corrupt, "read", "", "a block has %d bytes, but the metadata refers to %d", len(data), uint64(e.From)+uint64(e.Len))
	}
	return emit(e, data[e.From:][:e.Len])
}

// readMoved is Read for an extent whose block is gone.
func (b *LostBase) readMoved(ctx context.Context, e meta.Extent, emit func(meta.Extent, []byte) error) error {
	named := func() bool { return namesBlock(b.current.Range(e.Off, e.End()), *e.Block) }
	if !b.changed && (!b.fetched || named() && !b.missing[*e.Block]) {
		f := b.File
		f.Known = false
		current, ok, err := b.Committed(ctx, &f)
		if err != nil {
			return errs.Wrap(err, "read the unchanged parts of", f.Path)
		}
		b.current, b.fetched, b.changed = current, true, !ok
	}
	if b.changed {
		return emit(e, nil)
	}
	if named() {
		if b.missing == nil {
			b.missing = map[ids.BlockName]bool{}
		}
		b.missing[*e.Block] = true
		return emit(e, nil)
	}
	current := b.current // Read may replace it
	for i := current.From(e.Off); i < len(current) && current[i].Off < e.End(); i++ {
		if err := b.Read(ctx, current[i].Part(e.Off, e.End()), emit); err != nil {
			return err
		}
	}
	return nil
}
