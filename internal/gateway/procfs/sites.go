package procfs

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Each user has other inodes for a remote volume, and the kernel has one inode for each name. So sites/NAME is a symbolic link that leads each
// caller to sites/.users/UID/NAME, a path that is valid on every node.

// Sites has the volumes of other sites (sitefs.Service).
type Sites interface {
	Links() map[string]ids.Link
	Volumes(ctx context.Context, link ids.Link, uid uint32) ([]string, error)
	Root(ctx context.Context, req vfs.Request, link ids.Link, uid uint32, name string) (vfs.Entry, error)
	Tree(ids.Inode) vfs.Tree
}

// sitesCached is how long the kernel keeps the directories above a remote volume. Each absolute path leads through five.
const sitesCached = time.Second

// RemoteTree implements router.Status.
func (f *Tree) RemoteTree(ino ids.Inode) vfs.Tree {
	if f.cfg.Sites == nil {
		return nil
	}
	return f.cfg.Sites.Tree(ino)
}

// SitePath returns the directory of a user's volumes at a site, below the mount point.
func SitePath(uid uint32, name string) string {
	return path.Join(meta.ProcName, kinds[sites].name, sitePath(uid, name))
}

func sitePath(uid uint32, name string) string {
	return path.Join(kinds[siteUsers].name, fmt.Sprint(uid), name)
}

func (f *Tree) namedInSites(in thing, name string) (thing, bool) {
	switch link := uint64(f.cfg.Sites.Links()[name]); {
	case in.kind == siteUsers:
		uid, err := strconv.ParseUint(name, 10, 32)
		return thing{siteUser, uid}, err == nil && fmt.Sprint(uid) == name
	case in.kind == siteUser:
		return thing{userSite, link<<32 | in.id}, link != 0
	case name == kinds[siteUsers].name:
		return thing{kind: siteUsers}, true
	case name == kinds[visitors].name:
		return thing{kind: visitors}, true
	default:
		return thing{site, link}, link != 0
	}
}

func (f *Tree) listInSites(ctx context.Context, in thing, add func(thing, string)) error {
	switch in.kind {
	case sites, siteUser:
		for _, name := range slices.Sorted(maps.Keys(f.cfg.Sites.Links())) {
			x, _ := f.namedInSites(in, name)
			add(x, name)
		}
	case userSite:
		names, err := f.cfg.Sites.Volumes(ctx, ids.Link(in.id>>32), uint32(in.id))
		for i, name := range names {
			add(thing{remoteFile, uint64(i)}, name) // like a mount point, it has another number when it is looked up
		}
		return err
	}
	return nil
}

func (f *Tree) remoteRoot(ctx context.Context, req vfs.Request, in thing, name string) (vfs.Entry, error) {
	e, err := f.cfg.Sites.Root(ctx, req, ids.Link(in.id>>32), uint32(in.id), name)
	if err == nil {
		e.Named = clock.Now().Add(sitesCached)
	}
	return e, err
}

// Readlink leads the caller to their own view of a site.
func (f *Tree) Readlink(_ context.Context, req vfs.Request, ino ids.Inode) (string, error) {
	x, err := thingOf(ino)
	if err != nil || x.kind != site {
		return "", errs.Invalid.Err()
	}
	for name, link := range f.cfg.Sites.Links() {
		if uint64(link) == x.id {
			return sitePath(req.Uid, name), nil
		}
	}
	return "", errs.Stale.Err()
}
