package sessionfs

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"

	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
)

// layoutAt returns the layout of a file with these attributes, or zero if that is unknown.
func (t *Tree) layoutAt(ctx context.Context, a *meta.Attr) copies.Sum {
	if a.Size == 0 {
		return layoutOf(0, nil)
	}
	now, es, err := t.cfg.Client.Version(ctx, a.Ino)
	if err != nil || now.Ctime != a.Ctime {
		return copies.Sum{}
	}
	return layoutOf(now.Size, es)
}

// overtaken reports whether a file with attributes a may have other content than the draft's base. The caller holds d.mu.
func (t *Tree) overtaken(ctx context.Context, d *draft, a *meta.Attr) bool {
	base := d.copy.Record().Layout
	return a.Ctime != d.baseCtime() && (base == copies.Sum{} || base != t.layoutAt(ctx, a))
}

// saveReplaced runs a commit that replaces a version which the writer has not seen, and keeps that version for its owner.
// The last close wins even if that is impossible.
func (t *Tree) saveReplaced(ctx context.Context, a *meta.Attr, next *copies.Record, commit func() error) error {
	path := t.path(a.Ino)
	why := "a later close replaced this version of " + path
	j := t.cfg.Lost.BeginVersion(a.Uid, why)
	defer j.Drop()
	unsaved := t.journalVersion(ctx, j, a, next, path)
	j.Sync()
	err := commit()
	if err != nil && !errors.Is(err, client.ErrOutcomeUnknown) {
		return err
	}
	if _, err := j.Keep(why); err != nil || unsaved != nil {
		t.cfg.Log.Warn("cannot keep a version that a later close has replaced", "path", path, "err", errors.Join(unsaved, err))
	}
	return err
}

func (t *Tree) journalVersion(ctx context.Context, j *lostfound.Journal, a *meta.Attr, next *copies.Record, path string) error {
	c, err := t.fetch(ctx, a.Ino)
	if err != nil {
		return err
	}
	defer t.store.Release(c)
	r := c.Record()
	if r.Attr.Ctime != a.Ctime || a.Size == next.Attr.Size && maps.Equal(r.Sums, next.Sums) { // the guard will fail, or nothing is lost
		return nil
	}
	return journalCopy(j, c, a, path)
}

// saveRemoved keeps an unpublished draft whose file has lost its name. Whoever replaced or removed the file, like sed -i
// or gzip, has not seen the changes. Temporary files are not kept. The caller holds d.mu.
func (t *Tree) saveRemoved(d *draft) error {
	r := d.copy.Record()
	if r.Attr.Nlink == 0 || r.Attr.Size == 0 || d.view.file.unlinked.Load() && !d.has(flagAppends) {
		return nil
	}
	return t.saveDraft(d, "was replaced or removed before this version was published")
}

// saveDraft keeps the draft's content for the file's owner. The caller holds d.mu.
func (t *Tree) saveDraft(d *draft, why string) error {
	a := d.copy.Record().Attr
	a.Size, a.Mtime, why = d.size.Load(), d.mtime(), cmp.Or(d.path, "a file")+" "+why
	j := t.cfg.Lost.BeginVersion(a.Uid, why)
	unsaved := journalCopy(j, d.copy, &a, d.path)
	_, err := j.Keep(why)
	return errors.Join(unsaved, err)
}

func journalCopy(j *lostfound.Journal, c *copies.Copy, a *meta.Attr, path string) error {
	chunks, err := c.Chunks()
	if err != nil {
		return err
	}
	write := lostfound.Record{Kind: lostfound.Write, Ino: a.Ino, Time: a.Mtime} // even an empty one marks the file as unfinished
	j.Append(lostfound.Record{Kind: lostfound.Create, Ino: a.Ino, Attr: a}, write,
		lostfound.Record{Kind: lostfound.Bind, Ino: a.Ino, Name: []byte(strings.TrimPrefix(path, "/"))})
	for _, i := range chunks {
		if write.Data, err = c.ReadChunk(i, a.Size); err != nil {
			return err
		}
		write.Off = i * copies.ChunkSize
		j.Append(write)
	}
	j.Append(lostfound.Record{Kind: lostfound.Close, Ino: a.Ino})
	return nil
}
