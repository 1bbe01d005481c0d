package pagestore

import (
	"bytes"
	"context"
	"io"
	"syscall"

	"lukechampine.com/blake3"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	pageSize = 4 << 10 // in bytes: as memory comes, so that a page is found again wherever it has moved to
	sumSize  = 32      // of a page's sum, in bytes
	// batch is how many pages are read or written at a time.
	batch = 256

	manifestName = "manifest"
	sealName     = "trusted.checkpoint.seal" // not of those that are hidden: copies and backups are to have it
)

type sum = [sumSize]byte

// Tree is the way to the files: package inproc.
type Tree interface {
	Lookup(ctx context.Context, dir ids.Inode, name string) (meta.Attr, error)
	List(ctx context.Context, dir ids.Inode) ([]string, error)
	Create(ctx context.Context, dir ids.Inode, name string, mode, uid, gid uint32) (meta.Attr, error)
	ReadAt(ctx context.Context, ino ids.Inode, p []byte, off int64) (int, error)
	WriteAt(ctx context.Context, ino ids.Inode, p []byte, off int64) error
	Remove(ctx context.Context, dir ids.Inode, name string) error
	Rename(ctx context.Context, dir ids.Inode, name string, toDir ids.Inode, toName string) error
	GetXattr(ctx context.Context, ino ids.Inode, name string) ([]byte, error)
	SetXattr(ctx context.Context, ino ids.Inode, name string, value []byte, onlyNew bool) error
}

// Checkpoint is one that was found in a directory. It is for one goroutine.
type Checkpoint struct {
	Manifest
	tree     Tree
	dir, ino ids.Inode // its directory, and its manifest's
	packs    map[uint32]*openPack
}

// openPack is a pack whose sums are read and right.
type openPack struct {
	meta.Attr
	sums []byte
}

// Open returns the checkpoint in a directory. Class NotFound: there is none.
func Open(ctx context.Context, tree Tree, dir ids.Inode) (*Checkpoint, error) {
	for last := ids.Inode(0); ; {
		a, err := tree.Lookup(ctx, dir, manifestName)
		if errs.Has(err, errs.NotFound) || err == nil && a.Ino == last {
			return nil, errs.E(errs.NotFound, "", "", "there is no checkpoint")
		}
		if err != nil {
			return nil, err
		}
		if c, err := open(ctx, tree, dir, a); !errs.Has(err, errs.NotFound) { // else the next has just taken its place
			return c, err
		}
		last = a.Ino
	}
}

// open reads the manifest with these attributes.
func open(ctx context.Context, tree Tree, dir ids.Inode, a meta.Attr) (*Checkpoint, error) {
	seal, err := tree.GetXattr(ctx, a.Ino, sealName)
	if errs.Has(err, errs.NoData) {
		return nil, damaged("its manifest has no seal; only cp -a run by root preserves the seal in a copy")
	}
	if err != nil {
		return nil, err
	}
	if a.Mode&syscall.S_IFMT != syscall.S_IFREG || a.Size > maxManifest {
		return nil, damaged("its manifest is invalid")
	}
	b := make([]byte, a.Size)
	if _, err := tree.ReadAt(ctx, a.Ino, b, 0); err != nil {
		return nil, err
	}
	if s := blake3.Sum256(b); !bytes.Equal(s[:], seal) {
		return nil, damaged("its manifest has been changed")
	}
	m, err := decode(b)
	if err != nil {
		return nil, err
	}
	return &Checkpoint{Manifest: *m, tree: tree, dir: dir, ino: a.Ino, packs: map[uint32]*openPack{}}, nil
}

// HasLog reports whether the log lies beside it. That of a copy is another file, to which nothing was added.
func (c *Checkpoint) HasLog(ctx context.Context) (bool, error) {
	a, err := c.tree.Lookup(ctx, c.dir, c.LogName)
	if errs.Has(err, errs.NotFound) {
		return false, nil
	}
	return err == nil && a.Ino == c.Log, err
}

// pack opens one.
func (c *Checkpoint) pack(ctx context.Context, i uint32) (*openPack, error) {
	if o := c.packs[i]; o != nil {
		return o, nil
	}
	p := &c.Packs[i]
	a, err := c.tree.Lookup(ctx, c.dir, p.Name)
	switch {
	case errs.Has(err, errs.NotFound):
		return nil, damaged("%s is missing", p.Name)
	case err != nil:
		return nil, err
	case a.Mode&syscall.S_IFMT != syscall.S_IFREG || int64(a.Size) != p.size():
		return nil, damaged("%s has %d bytes, not %d", p.Name, a.Size, p.size())
	}
	o := &openPack{a, make([]byte, int(p.Pages)*sumSize)}
	if _, err := c.tree.ReadAt(ctx, a.Ino, o.sums, int64(p.Pages)*pageSize); err != nil {
		return nil, err
	}
	if blake3.Sum256(o.sums) != p.Sum {
		return nil, damaged("%s has been changed", p.Name)
	}
	c.packs[i] = o
	return o, nil
}

func (o *openPack) sum(page uint32) sum { return sum(o.sums[int(page)*sumSize:]) }

// Copy writes an image to w: only bytes that are right, and all unless it fails.
func (c *Checkpoint) Copy(ctx context.Context, w io.Writer, im *Image) error {
	rs, err := c.runs(im)
	if err != nil {
		return err
	}
	buf, left := make([]byte, min(batch*pageSize, im.Size+pageSize)), im.Size
	for _, r := range rs {
		o, err := c.pack(ctx, r.pack)
		if err != nil {
			return err
		}
		for r.count > 0 {
			n := min(r.count, batch)
			b := buf[:n*pageSize]
			if _, err := c.tree.ReadAt(ctx, o.Ino, b, int64(r.page)*pageSize); err != nil {
				return errs.Wrap(err, "read", c.Packs[r.pack].Name)
			}
			for i := range n {
				if blake3.Sum256(b[i*pageSize:][:pageSize]) != o.sum(r.page+i) {
					return damaged("page %d of %s has been changed", r.page+i, c.Packs[r.pack].Name)
				}
			}
			if _, err := w.Write(b[:min(int64(len(b)), left)]); err != nil {
				return err
			}
			r.page, r.count, left = r.page+n, r.count-n, left-int64(len(b))
		}
	}
	return nil
}

// Remove removes it, and leaves its directory.
func (c *Checkpoint) Remove(ctx context.Context) error {
	if err := c.tree.Remove(ctx, c.dir, manifestName); err != nil {
		return err
	}
	return sweep(ctx, c.tree, c.dir, c.Job, c.names(), nil)
}
