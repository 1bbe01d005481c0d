package offline

import (
	"context"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// promiseFor is for how long the kernel may cache what the local copy of an unreachable volume says.
	// The mount subtracts 100 ms.
	promiseFor = 300 * time.Millisecond
	// statBlock is the block size that statfs shows for a disconnected volume.
	statBlock = 4096
)

// localEntry returns the local copy's attributes of a node to the front end.
func (v *volume) localEntry(a meta.Attr) vfs.Entry {
	reachable := v.reachable.current() != nil // no lease covers the kernel's cache then, and other nodes' changes must show
	if a.Ino.Volume() != v.id || reachable {
		return vfs.Entry{Attr: a}
	}
	until := clock.Now().Add(promiseFor)
	v.promise(until)
	return vfs.Entry{Attr: a, Until: until, Named: until}
}

func (v *volume) promise(until clock.Instant) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.promised = max(v.promised, until)
}

// awaitPromises waits until the kernel uses no name that a lease does not cover.
func (v *volume) awaitPromises(ctx context.Context) {
	v.mu.Lock()
	left := v.promised.Sub(clock.Now())
	v.mu.Unlock()
	clock.Sleep(ctx, left)
}

// found counts a lookup of a node, which the client has counted too unless remote is 0.
func (t *Tree) found(id, remote ids.Inode) {
	if v := t.of(id); v != nil {
		v.refs.add(id, 1, remote)
	}
}

// Lookup implements vfs.Tree.
func (t *Tree) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	l := localcopy.Link{Dir: parent, Name: name}
	if v := t.of(parent); v != nil {
		return v.lookup(ctx, req, l)
	}
	d := t.routes.all()[parent]
	if d == nil || d.next[name] == 0 {
		return t.lookupBelow(ctx, req, l)
	}
	next := d.next[name]
	v := t.of(next)
	stored := func() (vfs.Entry, error) {
		if hop := t.routes.all()[next]; v == nil && hop != nil {
			return vfs.Entry{Attr: hop.Dir}, nil
		} else if v == nil {
			return t.lookupBelow(ctx, req, l)
		}
		a, err := v.local.View.Stat(next)
		if err == nil {
			t.found(next, 0)
		}
		return vfs.Entry{Attr: a}, err
	}
	ask := func(ctx context.Context) (vfs.Entry, error) {
		return onRoute(ctx, t, func(ctx context.Context) (vfs.Entry, error) { return t.lookupBelow(ctx, req, l) }, stored)
	}
	if v != nil {
		return serve(ctx, v, req, next, ask, stored)
	}
	return ask(ctx)
}

// lookupBelow asks the client, and notes where volumes are mounted.
func (t *Tree) lookupBelow(ctx context.Context, req vfs.Request, l localcopy.Link) (vfs.Entry, error) {
	e, err := t.below.Lookup(ctx, req, l.Dir, l.Name)
	if root := e.Attr.Ino; err == nil && root.Volume() != l.Dir.Volume() && l.Name != ".." {
		t.routes.mounts.Store(root.Volume(), l)
		if v := t.of(root); v != nil {
			v.local.Cache.Intern(e.Attr)
			t.found(root, root)
			t.learnRoute(ctx, v, false)
		}
	}
	return e, err
}

func (v *volume) lookup(ctx context.Context, req vfs.Request, l localcopy.Link) (vfs.Entry, error) {
	local := v.local
	return serve(ctx, v, req, l.Dir, func(ctx context.Context) (vfs.Entry, error) {
		since := local.View.Now()
		e, err := v.t.lookupBelow(ctx, req, localcopy.Link{Dir: v.remote(ctx, req, l.Dir), Name: l.Name})
		if err != nil && !errs.Has(err, errs.NotFound) {
			return e, err
		}
		if v.promise(e.Named); l.Name != "." && l.Name != ".." {
			local.Cache.ObserveName(since, l, e.Attr)
			if !local.View.Cached(l.Dir) { // nothing can be created there offline without the listing
				v.fetches.add(l.Dir)
			}
		}
		if remote := e.Attr.Ino; err == nil && remote.Volume() == v.id {
			e.Attr.Ino = local.Cache.Intern(e.Attr)
			v.t.found(e.Attr.Ino, remote)
		}
		return e, err
	}, func() (vfs.Entry, error) {
		if err := v.revalidateName(ctx, l); err != nil {
			return vfs.Entry{}, err
		}
		a, err := local.View.Lookup(l)
		if isMiss(err) {
			if err = v.demand(ctx, func(ctx context.Context) error { return local.Fetcher.FetchName(ctx, l) }); err == nil {
				a, err = local.View.Lookup(l)
			}
		}
		if err != nil {
			return vfs.Entry{}, err
		}
		v.t.found(a.Ino, 0)
		return v.localEntry(a), nil
	})
}

// GetAttr implements vfs.Tree.
func (t *Tree) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	v := t.of(ino)
	if v == nil {
		d := t.routes.all()[ino]
		if d == nil {
			return t.below.GetAttr(ctx, req, ino)
		}
		return onRoute(ctx, t, func(ctx context.Context) (vfs.Entry, error) { return t.below.GetAttr(ctx, req, ino) },
			func() (vfs.Entry, error) { return vfs.Entry{Attr: d.Dir}, nil })
	}
	return serve(ctx, v, req, ino, func(ctx context.Context) (vfs.Entry, error) {
		since := v.local.View.Now()
		e, err := t.below.GetAttr(ctx, req, v.remote(ctx, req, ino))
		if err == nil && !req.Reentrant() {
			v.local.Cache.Observe(since, e.Attr)
		}
		e.Attr.Ino = ino
		return e, err
	}, func() (vfs.Entry, error) {
		if !req.Reentrant() {
			if err := v.revalidateNode(ctx, ino); err != nil {
				return vfs.Entry{}, err
			}
		}
		a, err := v.local.View.Stat(ino)
		return v.localEntry(a), err
	})
}

// Readlink implements vfs.Tree.
func (t *Tree) Readlink(ctx context.Context, req vfs.Request, ino ids.Inode) (string, error) {
	t.watches.note(t, req, ino)
	v := t.of(ino)
	if v == nil {
		return t.below.Readlink(ctx, req, ino)
	}
	return serve(ctx, v, req, ino, func(ctx context.Context) (string, error) {
		v.want(ino)
		return t.below.Readlink(ctx, req, v.remote(ctx, req, ino))
	}, func() (string, error) { return v.local.View.Readlink(ino) })
}

// GetXattr implements vfs.Tree.
func (t *Tree) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	v := t.of(ino)
	if v == nil {
		d := t.routes.all()[ino]
		if d == nil {
			return t.below.GetXattr(ctx, req, ino, name)
		}
		ask := func(ctx context.Context) ([]byte, error) {
			acl, err := t.below.GetXattr(ctx, req, ino, name)
			if errs.Has(err, errs.NotSupported) && name == meta.AccessList { // the client's answer for the root during an outage
				err = errs.Timeout.Err()
			}
			return acl, err
		}
		return onRoute(ctx, t, ask, func() ([]byte, error) {
			if d.ACL == nil || name != meta.AccessList {
				return nil, errs.NoData.Err()
			}
			return d.ACL, nil
		})
	}
	return serve(ctx, v, req, ino, func(ctx context.Context) ([]byte, error) {
		return t.below.GetXattr(ctx, req, v.local.View.RemoteOf(ino), name)
	}, func() ([]byte, error) {
		all, err := v.local.View.Xattrs(ino)
		value, ok := all[name]
		if err == nil && !ok {
			err = errs.NoData.Err()
		}
		return value, err
	})
}

// ListXattr implements vfs.Tree.
func (t *Tree) ListXattr(ctx context.Context, req vfs.Request, ino ids.Inode) ([]string, error) {
	v := t.of(ino)
	if v == nil {
		d := t.routes.all()[ino]
		if d == nil {
			return t.below.ListXattr(ctx, req, ino)
		}
		return onRoute(ctx, t, func(ctx context.Context) ([]string, error) { return t.below.ListXattr(ctx, req, ino) }, func() ([]string, error) {
			if d.ACL == nil {
				return nil, nil
			}
			return []string{meta.AccessList}, nil
		})
	}
	return serve(ctx, v, req, ino, func(ctx context.Context) ([]string, error) {
		return t.below.ListXattr(ctx, req, v.local.View.RemoteOf(ino))
	}, func() ([]string, error) {
		all, err := v.local.View.Xattrs(ino)
		return slices.Sorted(maps.Keys(all)), err
	})
}

// StatFS implements vfs.Tree. A disconnected volume shows the local disk.
func (t *Tree) StatFS(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.StatFS, error) {
	v := t.of(ino)
	if v == nil {
		return t.below.StatFS(ctx, req, ino)
	}
	return serve(ctx, v, req, v.id.Root(), func(ctx context.Context) (vfs.StatFS, error) {
		return t.below.StatFS(ctx, req, v.id.Root())
	}, func() (vfs.StatFS, error) {
		u, err := t.cfg.FS.GetDiskUsage(t.dirOf(v.id))
		total, free := u.TotalBytes/statBlock, u.AvailBytes/statBlock
		return vfs.StatFS{Blocks: total, Free: free, Avail: free, Files: total, FilesFree: free, BlockSize: statBlock, NameLen: meta.MaxName}, err
	})
}

// OpenDir implements vfs.Tree. The layer lists a managed directory itself, so that a listing outlasts a switch.
func (t *Tree) OpenDir(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32) (vfs.Opened, error) {
	t.watches.note(t, req, ino)
	v := t.of(ino)
	if v == nil && t.routes.all()[ino] != nil {
		h := &handle{id: ino, number: routeHandle, flags: flags}
		t.routes.handles.add(req, h)
		return vfs.Opened{Handle: h.number}, nil
	}
	if v == nil {
		return t.below.OpenDir(ctx, req, ino, flags)
	}
	return vfs.Opened{Handle: v.open(req, ino, syscall.O_DIRECTORY|flags&syscall.O_NOATIME, nil)}, nil
}

// ReadDir implements vfs.Tree.
func (t *Tree) ReadDir(ctx context.Context, req vfs.Request, dir ids.Inode, fh, cookie uint64, plus bool, emit func(meta.Dirent, uint64, *vfs.Entry) bool) error {
	v := t.of(dir)
	if h := t.routes.handles.get(fh); h != nil && v == nil {
		return h.readDir(cookie, emit, func() ([]meta.Dirent, error) { return t.routeEntries(ctx, dir, h.flags) })
	}
	if v == nil || fh != 0 && fh&ownHandle == 0 {
		return t.below.ReadDir(ctx, req, dir, fh, cookie, plus && v == nil, emit)
	}
	h := v.handle(dir, fh)
	return h.readDir(cookie, emit, func() ([]meta.Dirent, error) {
		list, err := v.entries(ctx, req, dir)
		if err == nil && fh != 0 && v.connected.current() != nil {
			t.below.Accessed(v.local.View.RemoteOf(dir), h.flags)
		}
		return list, err
	})
}

func (v *volume) entries(ctx context.Context, req vfs.Request, dir ids.Inode) ([]meta.Dirent, error) {
	return serve(ctx, v, req, dir, func(ctx context.Context) ([]meta.Dirent, error) {
		list, err := v.t.below.Entries(ctx, v.local.View.RemoteOf(dir))
		for i := range list {
			list[i].Ino = v.local.View.IDOf(list[i].Ino)
		}
		v.want(dir)
		return list, err
	}, func() ([]meta.Dirent, error) {
		if err := revalidate(ctx, v, v.local.Revalidator.Listing, dir); err != nil {
			return nil, err
		}
		return v.local.View.Entries(dir)
	})
}

// ReleaseDir implements vfs.Tree.
func (t *Tree) ReleaseDir(ino ids.Inode, fh uint64) {
	if v := t.of(ino); v != nil && v.handles.remove(fh) {
		v.local.Cache.Opened(ino, -1)
	} else if !t.routes.handles.remove(fh) {
		t.below.ReleaseDir(ino, fh)
	}
}
