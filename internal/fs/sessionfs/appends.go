package sessionfs

import (
	"bytes"
	"context"
	"io"

	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
)

// If all changes to a draft were appends, they form its tail, which can follow any version of the file.

func (d *draft) tail() uint64 { return d.slot[draftTail].Load() }

// uploadTail stores the tail, and returns extents that start at offset 0.
func uploadTail(ctx context.Context, batch *client.Batch, d *draft) ([]meta.Extent, error) {
	size := d.size.Load() - d.tail()
	var chunks []uint64
	for i := uint64(0); i*copies.ChunkSize < size; i++ {
		chunks = append(chunks, i)
	}
	extents := make([]meta.Extent, len(chunks))
	return extents, eachChunk(ctx, chunks, func(ctx context.Context, i uint64) error {
		off := i * copies.ChunkSize
		b := make([]byte, min(copies.ChunkSize, size-off))
		if _, err := d.copy.File.ReadAt(b, int64(d.tail()+off)); err != nil {
			return err
		}
		if extents[i] = (meta.Extent{Off: off, Len: uint32(len(b))}); size <= meta.MaxInline {
			extents[i].Data = b
			return nil
		}
		name, err := batch.Store(ctx, b)
		extents[i].Block = &name
		return err
	})
}

// sending notes that a commit is about to put the tail at an offset of the file. undo follows its refusal.
func (d *draft) sending(at uint64) (undo func()) {
	oldAt, oldEnd := d.slot[draftSentAt].Swap(at), d.slot[draftSentEnd].Swap(d.size.Load())
	return func() {
		d.slot[draftSentAt].Store(oldAt)
		d.slot[draftSentEnd].Store(oldEnd)
	}
}

// skipSent removes from the tail what an unanswered commit has appended after all.
func (t *Tree) skipSent(ctx context.Context, d *draft) error {
	at, from, end := d.slot[draftSentAt].Load(), d.tail(), d.slot[draftSentEnd].Load()
	if end <= from {
		return nil
	}
	c, err := t.fetch(ctx, d.view.file.ino)
	if err != nil {
		return err
	}
	defer t.store.Release(c)
	for ; from < end; at, from = at+copies.ChunkSize, from+copies.ChunkSize {
		sent := make([]byte, min(copies.ChunkSize, end-from))
		found := make([]byte, len(sent))
		if _, err := d.copy.File.ReadAt(sent, int64(from)); err != nil {
			return err
		}
		if n, err := c.File.ReadAt(found, int64(at)); err != nil && err != io.EOF {
			return err
		} else if !bytes.Equal(sent, found[:n]) {
			return nil
		}
	}
	// Another writer may have appended the same bytes there.
	if err := t.saveDraft(d, "appears to have these appends, but the cluster has not confirmed them"); err != nil {
		return err
	}
	d.slot[draftTail].Store(end)
	return nil
}
