// Package rootmode shows the root directory of a server node's mount in a form for which the kernel needs no ACL.
//
// Recent kernels never cache the ACL of a FUSE mount's root, and ask for it in every path walk by a user other than its
// owner. They skip the ACL if the mode has no group bits. A root that is stored as root:root 0755, has no ACL and has the
// Mark is therefore disguised: it appears with the mode 0705 and a group without members, which grants everybody the same.
//
// # Invariants
//
//   - The disguise is never stored. Gateways, client nodes, snapshots and backups see the real attributes.
//   - A root with an ACL is never disguised, because the kernel would ignore that ACL. In doubt it appears as it is.
package rootmode

import (
	"context"
	"slices"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Mark is the extended attribute that permits the disguise. Only new clusters get it: CRIU does not restore a process whose
// working directory has changed its mode, so an upgrade must not change how the root appears.
const Mark = "trusted.root.disguise"

const (
	realMode  = 0o755 // of a new volume's root
	shownMode = 0o705 // the same without group bits
)

// tree is the layer. It passes on whatever does not concern the root.
type tree struct {
	vfs.Tree
	reachable func() bool
	last      atomic.Pointer[verdict]
}

// verdict says whether one state of the root is disguised.
type verdict struct {
	version   uint64
	ctime     int64 // a lost change gives its version back, but not its time
	disguised bool
}

// New returns below with the root disguised. reachable reports whether the root volume answers.
func New(below vfs.Tree, reachable func() bool) vfs.Tree {
	return &tree{Tree: below, reachable: reachable}
}

func hasDefaults(a *meta.Attr) bool {
	return a.Mode == syscall.S_IFDIR|realMode && a.Uid == 0 && a.Gid == 0
}

// stored returns the root's real attributes.
func (t *tree) stored(ctx context.Context, req vfs.Request) (meta.Attr, error) {
	defer t.Replied(vfs.OpOther, ids.RootInode)
	e, err := t.Tree.GetAttr(ctx, req, ids.RootInode)
	return e.Attr, err
}

// judge reports whether the root with the attributes a is disguised. It reads the extended attributes once for each change.
func (t *tree) judge(ctx context.Context, req vfs.Request, a *meta.Attr) (disguised bool, err error) {
	last := t.last.Load()
	was := last != nil && last.disguised
	switch {
	case !hasDefaults(a):
	case last != nil && last.version == a.Version && last.ctime == a.Ctime:
		return was, nil
	case !t.reachable(): // a stat of the mount point must not wait for an outage
		return was, errs.Unavailable.Err()
	default:
		names, err := t.ListXattr(ctx, req, ids.RootInode)
		if err != nil {
			return false, err
		}
		disguised = slices.Contains(names, Mark) && !slices.Contains(names, meta.AccessList)
		if disguised && !was { // a stricter mode may have replaced an ACL since a was read
			if now, err := t.stored(ctx, req); err != nil || !hasDefaults(&now) {
				return false, err
			}
		}
	}
	t.last.Store(&verdict{a.Version, a.Ctime, disguised})
	return disguised, nil
}

// disguised reports whether the root is disguised now.
func (t *tree) disguised(ctx context.Context, req vfs.Request) (bool, error) {
	a, err := t.stored(ctx, req)
	if err != nil {
		return false, err
	}
	is, _ := t.judge(ctx, req, &a) // as show presents it
	return is, nil
}

// show returns an entry as the kernel is to see it.
func (t *tree) show(ctx context.Context, req vfs.Request, e vfs.Entry, err error) (vfs.Entry, error) {
	if err != nil || e.Attr.Ino != ids.RootInode {
		return e, err
	}
	disguised, doubt := t.judge(ctx, req, &e.Attr)
	if doubt != nil {
		e.Until = 0
	}
	if disguised {
		e.Attr.Mode, e.Attr.Gid = syscall.S_IFDIR|shownMode, idmap.EmptyGroup
	}
	return e, nil
}

// Lookup finds the root as "." or "..".
func (t *tree) Lookup(ctx context.Context, req vfs.Request, parent ids.Inode, name string) (vfs.Entry, error) {
	e, err := t.Tree.Lookup(ctx, req, parent, name)
	return t.show(ctx, req, e, err)
}

// GetAttr returns the root's attributes in disguise.
func (t *tree) GetAttr(ctx context.Context, req vfs.Request, ino ids.Inode) (vfs.Entry, error) {
	e, err := t.Tree.GetAttr(ctx, req, ino)
	return t.show(ctx, req, e, err)
}

// SetAttr takes the disguise out of a change. Any other mode or group ends the disguise permanently, so that stat shows
// what was set.
func (t *tree) SetAttr(ctx context.Context, req vfs.Request, ino ids.Inode, handle uint64, s vfs.SetAttr) (vfs.Entry, error) {
	if ino != ids.RootInode {
		return t.Tree.SetAttr(ctx, req, ino, handle, s)
	}
	disguised, err := t.disguised(ctx, req)
	if err != nil {
		return vfs.Entry{}, err
	}
	ends := disguised && (s.Mask&meta.SetMode != 0 && s.Mode != shownMode || s.Mask&meta.SetGid != 0 && s.Gid != idmap.EmptyGroup)
	if disguised {
		// chmod computes g+w from the shown mode, and sends 0725. The group keeps what others still may read and search.
		s.Mode |= s.Mode & (meta.MayRead | meta.MayExec) << 3
		if s.Gid == idmap.EmptyGroup {
			s.Gid = 0
		}
	}
	e, err := t.Tree.SetAttr(ctx, req, ino, handle, s)
	e.Until = 0 // the kernel adopts this reply even if the root changes before it is sent
	if err != nil || !ends {
		return t.show(ctx, req, e, err)
	}
	// req can record only one change for the next daemon.
	if err := t.RemoveXattr(ctx, vfs.Request{Pid: req.Pid}, ino, Mark); !errs.Has(err, errs.NoData) {
		return e, err
	}
	return e, nil
}

// GetXattr gives a disguised root the ACL that equals its real mode. Otherwise setfacl and cp would derive one from the
// shown mode.
func (t *tree) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	value, err := t.Tree.GetXattr(ctx, req, ino, name)
	if ino != ids.RootInode || name != meta.AccessList || !errs.Has(err, errs.NoData) {
		return value, err
	}
	if last := t.last.Load(); last != nil && !last.disguised { // then the kernel asks in every path walk
		return nil, err
	}
	if disguised, failed := t.disguised(ctx, req); failed != nil {
		return nil, failed
	} else if disguised {
		return meta.ListOfMode(realMode), nil
	}
	return nil, err
}

// SetXattr takes the disguise out of an ACL that only repeats it, with which cp -p sets a mode.
func (t *tree) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	if ino == ids.RootInode && name == meta.AccessList && slices.Equal(value, meta.ListOfMode(shownMode)) {
		if disguised, err := t.disguised(ctx, req); err != nil {
			return err
		} else if disguised {
			value = meta.ListOfMode(realMode)
		}
	}
	return t.Tree.SetXattr(ctx, req, ino, name, value, flags)
}
