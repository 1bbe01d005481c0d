package userfs

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// standIn is shown for the cluster UID or GID whose number the local account has taken.
const standIn = idmap.Fresh - 1

// Map returns the translation between a local account and the cluster user that it acts as. It merges no two IDs.
func Map(account, user idmap.IDs) (m idmap.Map) {
	pair := func(k idmap.Kind, local, tree uint32) {
		if local != tree {
			m.ToTree[k] = map[uint32]uint32{local: tree, standIn: local, tree: standIn}
			m.ToLocal[k] = map[uint32]uint32{tree: local, local: standIn, standIn: tree}
		}
	}
	pair(idmap.User, account.UID, user.UID)
	pair(idmap.Group, account.GID, user.GID)
	return m
}

// Config says whom the file system belongs to. Both lists of groups include the primary group.
type Config struct {
	Account idmap.IDs        // local; without Groups if they are unknown
	User    func() idmap.IDs // in the cluster; only the groups may change
	Map     idmap.Map        // from Map
}

// New returns a tree with cluster IDs as the local kernel is to see it.
func New(below vfs.Tree, cfg Config) vfs.Tree {
	to := cfg.Map.ToTree
	return idmapfs.Fixed(&tree{Tree: below, user: cfg.User, root: to.Of(idmap.User, 0), localGroups: to.IDs(cfg.Account).Groups}, cfg.Map)
}

// tree is the part of the layer that works in cluster IDs.
type tree struct {
	vfs.Tree
	user        func() idmap.IDs
	root        uint32   // the UID with which local root arrives
	localGroups []uint32 // the groups that the kernel grants the account
}

// call is one request, made as the user.
type call struct {
	*tree
	ctx context.Context
	req vfs.Request
	who meta.User
	// unchecked says that the kernel has not checked the caller's permissions.
	unchecked bool
	// err is the first refusal. Later checks do nothing.
	err error
}

// begin replaces a request's caller by the user, and refuses other accounts.
func (t *tree) begin(ctx context.Context, req vfs.Request) call {
	u := t.user()
	c := call{tree: t, ctx: ctx, req: req, who: meta.User{UID: u.UID, GID: u.GID, Groups: u.Groups}, unchecked: req.Uid == t.root && !req.Reentrant()}
	if req.Uid != t.root && req.Uid != c.who.UID {
		c.err = errDenied
	}
	if req.Uid == t.root || !c.who.In(req.Gid) {
		c.req.Gid = c.who.GID
	}
	c.req.Uid = c.who.UID
	return c
}

// show closes the root directory to other accounts. Its ACL admits the user, within the group bits.
func show(e vfs.Entry, err error) (vfs.Entry, error) {
	if e.Attr.Ino == ids.RootInode {
		e.Attr.Mode = rootMode(e.Attr.Mode)
	}
	return e, err
}

// rootMode keeps the other bits of a mode, on which the kernel's protection of sticky directories depends.
func rootMode(mode uint32) uint32 { return (mode | mode&0o7<<3) &^ meta.MayExec }

// accessList returns the ACL by which the kernel is to judge the account.
func (c *call) accessList(ino ids.Inode) ([]byte, error) {
	list, err := c.Tree.GetXattr(c.ctx, c.req, ino, meta.AccessList)
	if err != nil && !errs.Has(err, errs.NoData) || ino != ids.RootInode && slices.Equal(c.who.Groups, c.localGroups) {
		return list, err
	}
	a := c.attr(ino)
	if c.err != nil {
		return nil, c.err
	}
	rights := func(groups []uint32) (rwx uint32) {
		for _, bit := range [...]uint32{meta.MayRead, meta.MayWrite, meta.MayExec} {
			if a.Permits(list, c.who.UID, groups, bit) {
				rwx |= bit
			}
		}
		return rwx
	}
	switch rwx := rights(c.who.Groups); {
	case ino == ids.RootInode:
		return meta.ListWithMode(meta.ListWithUser(nil, 0, c.who.UID, rwx), rootMode(a.Mode)), nil
	case rwx != rights(c.localGroups):
		return meta.ListWithUser(list, a.Mode, c.who.UID, rwx), nil
	}
	return list, err
}
