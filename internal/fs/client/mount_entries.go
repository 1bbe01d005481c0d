package client

import (
	"context"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A mount entry is a directory on which another volume's root is mounted. Neither the kernel nor programs see the
// directory itself, unless that volume was deleted.

// cross returns the root that is mounted on a mount entry, which was looked up in c.
func (t *Tree) cross(ctx context.Context, req vfs.Request, c *Client, e vfs.Entry) (vfs.Entry, error) {
	root := e.Attr.Volume.Root()
	if peeked, ok := t.peekEntry(ctx, req, root, true); ok {
		c.kernel.forget(e.Attr.Ino, 1)
		return peeked, nil
	}
	o, err := t.use(ctx, e.Attr.Volume)
	if errs.Has(err, errs.NotFound) {
		return e, nil // an empty directory, which rmdir removes
	}
	defer c.kernel.forget(e.Attr.Ino, 1)
	if err != nil {
		return vfs.Entry{}, err
	}
	defer o.sess.Leave()
	return o.names.entry(ctx, req, o.inodes.get(root), "", root) // it has no name in its volume
}

// rmdirLeft removes the mount entry of a volume that is gone; why is the refusal of
// any other.
func (t *Tree) rmdirLeft(ctx context.Context, req vfs.Request, c *Client, dir ids.Inode, name string, why error) error {
	a, err := c.names.stat(ctx, req, dir, name)
	if err != nil || a.Volume == 0 || !errs.Has(t.find(ctx, a.Volume), errs.NotFound) {
		return why
	}
	return c.namespace.remove(ctx, req, meta.Op{Kind: meta.OpRmdir, Parent: dir, Name: name, Volume: a.Volume})
}

// Mount makes a mount entry and returns its inode; one that is there for the same
// volume will do. Errors: Exists, and those of mkdir.
func (t *Tree) Mount(ctx context.Context, req vfs.Request, dir ids.Inode, name string, v ids.Volume) (ids.Inode, error) {
	return onWritable(t, ctx, dir, func(c *Client) (ids.Inode, error) {
		e, err := c.make(ctx, req, meta.Op{Parent: dir, Name: name, Mode: syscall.S_IFDIR | 0o755, Volume: v})
		if err == nil {
			c.kernel.forget(e.Attr.Ino, 1)
			c.kernel.nameChanged(ctx, dir, name)
			return e.Attr.Ino, nil
		}
		if a, lerr := c.names.stat(ctx, req, dir, name); errs.Has(err, errs.Exists) && lerr == nil && a.Volume == v {
			return a.Ino, nil
		}
		return 0, err
	})
}

// Unmount removes the mount entry of a volume, which is ino wherever it was moved, or
// name in dir if ino is 0. If there is none it has nothing to do.
func (t *Tree) Unmount(ctx context.Context, v ids.Volume, ino, dir ids.Inode, name string) error {
	return t.do(ctx, dir, func(c *Client) error {
		for {
			if ino != 0 {
				var err error
				if dir, name, err = c.above(ctx, ino); errs.Has(err, errs.NotFound) {
					return nil
				} else if err != nil {
					return err
				}
			}
			a, err := c.names.stat(ctx, vfs.Request{}, dir, name)
			switch {
			case errs.Has(err, errs.NotFound) || err == nil && a.Volume != v:
				if ino == 0 {
					return nil
				}
				err = errs.NotFound.Err() // it was moved at that moment
			case err == nil:
				err = c.namespace.remove(ctx, vfs.Request{}, meta.Op{Kind: meta.OpRmdir, Parent: dir, Name: name, Volume: v})
				c.kernel.nameChanged(ctx, dir, name)
			}
			if !errs.Has(err, errs.NotFound) && !errs.Has(err, errs.Busy) || ctx.Err() != nil {
				return err
			}
		}
	})
}

// above returns the directory that a directory is in, and its name there.
func (c *Client) above(ctx context.Context, ino ids.Inode) (ids.Inode, string, error) {
	e, err := c.GetAttr(ctx, vfs.Request{}, ino)
	if err != nil {
		return 0, "", err
	}
	list, _, err := c.names.listing(ctx, c.inodes.get(e.Attr.Parent))
	if err != nil {
		return 0, "", err
	}
	i := slices.IndexFunc(list, func(d meta.Dirent) bool { return d.Ino == ino })
	if i < 0 || e.Attr.Nlink == 0 {
		return 0, "", errs.E(errs.NotFound, "find name", "", "directory %d has no name", ino)
	}
	return e.Attr.Parent, list[i].Name, nil
}

// maxDepth bounds the directories on a path that is worked out from its end.
const maxDepth = 4096

// Path returns where a directory is below the root of all. mount says which inode is
// the mount entry of a volume.
func (t *Tree) Path(ctx context.Context, ino ids.Inode, mount func(ids.Volume) ids.Inode) (string, error) {
	p := ""
	for range maxDepth {
		v := ino.Volume()
		if ino == ids.RootInode {
			return "/" + p, nil
		}
		if ino == v.Root() {
			if ino = mount(v); ino == 0 {
				return "", errs.E(errs.NotFound, "find path", "", "volume %d is not mounted", v)
			}
			continue
		}
		type place struct {
			dir  ids.Inode
			name string
		}
		at, err := on(t, ctx, ino, func(c *Client) (a place, err error) {
			a.dir, a.name, err = c.above(ctx, ino)
			return a, err
		})
		if err != nil {
			return "", err
		}
		ino, p = at.dir, path.Join(at.name, p)
	}
	return "", errs.E(errs.Loop, "find path", "", "more than %d directories", maxDepth)
}

// MountEntry says where a volume's mount entry is.
type MountEntry struct {
	Ino  ids.Inode // 0 if it has not been made yet
	Dir  ids.Inode // where it was made; it may have been moved since
	Name string
}

// listFrom is from how many mount entries in a directory MountPaths lists it, instead of looking each up.
const listFrom = 8

// MountPaths is Path for mount entries, and visits each directory once. A path that cannot be determined is "".
func (t *Tree) MountPaths(ctx context.Context, entries []MountEntry, mount func(ids.Volume) ids.Inode) []string {
	paths, in := make([]string, len(entries)), map[ids.Inode][]int{}
	for i, e := range entries {
		in[e.Dir] = append(in[e.Dir], i)
	}
	var wg sync.WaitGroup
	for dir, indexes := range in {
		wg.Go(func() {
			parent, err := t.Path(ctx, dir, mount)
			var list []meta.Dirent
			if err == nil && len(indexes) >= listFrom {
				list, _ = t.Entries(ctx, dir) // without it, each entry is looked up
			}
			for _, i := range indexes {
				if e := entries[i]; err == nil && (e.Ino == 0 || t.isAt(ctx, e, list)) {
					paths[i] = path.Join(parent, e.Name)
				} else if e.Ino != 0 {
					wg.Go(func() { paths[i], _ = t.Path(ctx, e.Ino, mount) })
				}
			}
		})
	}
	wg.Wait()
	return paths
}

// isAt reports whether a mount entry is where it was made. list is that directory's, or nil.
func (t *Tree) isAt(ctx context.Context, e MountEntry, list []meta.Dirent) bool {
	if list != nil {
		i, found := slices.BinarySearchFunc(list, e.Name, func(d meta.Dirent, name string) int { return strings.Compare(d.Name, name) })
		return found && list[i].Ino == e.Ino
	}
	a, err := on(t, ctx, e.Dir, func(c *Client) (meta.Attr, error) { return c.names.stat(ctx, inProcess, e.Dir, e.Name) })
	return err == nil && a.Ino == e.Ino
}

// Dir returns the inode of the directory at a path below the root of all. Symbolic
// links are not followed.
func (t *Tree) Dir(ctx context.Context, where string) (ids.Inode, error) {
	ino := ids.RootInode
	for name := range strings.SplitSeq(where, "/") {
		if name == "" {
			continue
		}
		e, err := t.Lookup(ctx, vfs.Request{}, ino, name)
		if err != nil {
			return 0, errs.Wrap(err, "find directory", where)
		}
		t.Forget(e.Attr.Ino, 1)
		if e.Attr.Mode&syscall.S_IFMT != syscall.S_IFDIR {
			return 0, errs.E(errs.NotDir, "find directory", where, "%q is not a directory", name)
		}
		ino = e.Attr.Ino
	}
	return ino, nil
}

// Retire has a volume that is to be deleted take nothing new any more. Errors:
// NotEmpty, unless force is set.
func (t *Tree) Retire(ctx context.Context, v ids.Volume, force bool) error {
	op := meta.Op{Kind: meta.OpRetire, Ino: v.Root()}
	if force {
		op.Flags = meta.RetireForce
	}
	return t.do(ctx, op.Ino, func(c *Client) error {
		ctx, cancel := opctx.Uninterruptible(ctx, vfs.Request{})
		defer cancel()
		_, err := c.namespace.atLeader(ctx, vfs.Request{}, op, effects{others: []*inode{c.inodes.get(op.Ino)}})
		return err
	})
}
