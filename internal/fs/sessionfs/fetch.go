package sessionfs

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"lukechampine.com/blake3"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
)

const (
	// transfers is how many chunks of a file are fetched or stored at once.
	transfers = 4
	// attempts bounds how often a fetch or a publication starts again because blocks have moved or expired.
	attempts = 3
)

// layoutOf identifies a version by its extents. Equal layouts mean equal content, but not the reverse.
func layoutOf(size uint64, es []meta.Extent) copies.Sum {
	h := blake3.New(len(copies.Sum{}), nil)
	h.Write(binary.BigEndian.AppendUint64(nil, size))
	for _, e := range es {
		h.Write(wire.MustMarshal(e))
	}
	return copies.Sum(h.Sum(nil))
}

// sameLayout reports whether the file, which has attributes a, is known to have the content of c's record. A
// rename or chmod changes the ctime, and must not cost a fetch.
func (t *Tree) sameLayout(ctx context.Context, c *copies.Copy, a *meta.Attr) bool {
	r := c.Record()
	switch {
	case r.Matches(a):
		return true
	case r.Attr.Size != a.Size:
		return false
	case a.Size == 0:
		c.Restamp(r, *a)
		return true
	}
	now, es, err := t.cfg.Client.Version(ctx, a.Ino)
	if err != nil || !r.Matches(&now) && r.Layout != layoutOf(now.Size, es) {
		return false
	}
	c.Restamp(r, now)
	return true
}

// sameContent is sameLayout with a definite answer, for which it may fetch the file.
func (t *Tree) sameContent(ctx context.Context, c *copies.Copy, ino ids.Inode) (bool, error) {
	a, err := t.stat(ctx, ino)
	if err != nil || t.sameLayout(ctx, c, &a) {
		return err == nil, err
	}
	r := c.Record()
	if r.Attr.Size != a.Size || r.Sums == nil {
		return false, nil
	}
	latest, err := t.fetch(ctx, ino)
	if err != nil {
		return false, err
	}
	defer t.store.Release(latest)
	now := latest.Record()
	if now.Attr.Size != r.Attr.Size || !maps.Equal(now.Sums, r.Sums) {
		return false, nil
	}
	c.Restamp(r, now.Attr)
	return true, nil
}

// fetch returns a copy of the file's published version, which the caller must release.
func (t *Tree) fetch(ctx context.Context, ino ids.Inode) (*copies.Copy, error) {
	a, err := t.stat(ctx, ino)
	if err != nil {
		return nil, err
	}
	if c := t.store.Find(ino, func(c *copies.Copy) bool { return t.sameLayout(ctx, c, &a) }); c != nil {
		return c, nil
	}
	var failed copies.Sum
	for range attempts {
		a, es, verr := t.cfg.Client.Version(ctx, ino)
		if verr != nil {
			return nil, verr
		}
		r := &copies.Record{Attr: a, Layout: layoutOf(a.Size, es), Sums: copies.Sums{}}
		if r.Layout == failed {
			break
		}
		var c *copies.Copy
		if c, err = t.download(ctx, r, es); err == nil {
			return c, nil
		}
		failed = r.Layout
	}
	return nil, errs.Wrap(err, "fetch", t.path(ino))
}

// download stores a version in the cache and completes its record.
func (t *Tree) download(ctx context.Context, r *copies.Record, es []meta.Extent) (*copies.Copy, error) {
	const size = copies.ChunkSize
	parts := map[uint64][]meta.Extent{}
	for _, e := range es {
		for i := e.Off / size; i*size < e.End() && !e.Hole(); i++ {
			parts[i] = append(parts[i], e.Part(i*size, (i+1)*size))
		}
	}
	c, err := t.store.Create(r.Attr.Size, min(r.Attr.Size, uint64(len(parts))*size))
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	err = eachChunk(ctx, slices.Sorted(maps.Keys(parts)), func(ctx context.Context, i uint64) error {
		chunk := make([]byte, min(size, r.Attr.Size-i*size))
		for _, e := range parts[i] {
			if err := t.cfg.Client.ReadExtent(ctx, r.Attr.Ino, e, chunk[e.Off-i*size:][:e.Len]); err != nil {
				return err
			}
		}
		if sum, data := copies.SumOf(chunk); data {
			mu.Lock()
			r.Sums[i] = sum
			mu.Unlock()
		}
		_, err := t.store.WriteAt(c, chunk, i*size)
		return err
	})
	if err != nil {
		t.store.Release(c)
		return nil, err
	}
	c.SetRecord(r)
	t.store.Cache(c)
	return c, nil
}

// eachChunk calls f concurrently until it fails or ctx ends.
func eachChunk(ctx context.Context, chunks []uint64, f func(ctx context.Context, i uint64) error) error {
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(transfers)
	for _, i := range chunks {
		if running.Err() != nil {
			break
		}
		g.Go(func() error { return f(running, i) })
	}
	return cmp.Or(g.Wait(), ctx.Err())
}
