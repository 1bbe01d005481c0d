package client

import (
	"context"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// getXattrs returns all extended attributes of an inode.
func (lh *leaseHolder) getXattrs(ctx context.Context, ino ids.Inode) ([]string, map[string][]byte, error) {
	in := lh.inodes.get(ino)
	var names []string
	var values map[string][]byte
	var bare bool
	if _, err := lh.ensure(ctx, in, need{mode: server.Read, once: true, bare: &bare}, func() {
		names, values = in.xattr.names, in.xattr.values
	}); err != nil || values != nil || bare {
		return names, values, err
	}
	return lh.loadXattrs(ctx, in)
}

// loadXattrs returns the committed extended attributes, and caches them if the inode is leased. It waits for no lease.
func (lh *leaseHolder) loadXattrs(ctx context.Context, in *inode) ([]string, map[string][]byte, error) {
	in.mu.Lock()
	// The grant's number cannot tell whether the lease has lasted: a new leader resets it.
	held, generation, caps := in.hold.Has(server.Read), in.generation, in.xattr.caps
	in.mu.Unlock()
	r, _, err := session.Ask[server.XattrsReply](ctx, lh.sess, server.MethodXattrs, func(k server.Caller) any {
		return server.XattrsRequest{Caller: k, Ino: in.ino}
	})
	if err != nil {
		return nil, nil, err
	}
	if len(r.Names) != len(r.Values) {
		return nil, nil, errs.E(errs.Corrupt, "xattrs", "", "%d names, %d values", len(r.Names), len(r.Values))
	}
	values := make(map[string][]byte, len(r.Names))
	for i, n := range r.Names {
		values[n] = r.Values[i]
	}
	in.mu.Lock()
	if held && in.holds(lh.sess, server.Read) && in.generation == generation && in.xattr.caps == caps && in.xattr.values == nil { // the lease held all the time, and nothing was changed
		in.xattr.set(r.Names, values)
	}
	in.mu.Unlock()
	lh.cfg.totals.bulk.note(in)
	return r.Names, values, nil
}

// GetXattr returns one extended attribute.
func (c *Client) GetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) ([]byte, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	_, values, err := c.leases.getXattrs(ctx, ino)
	if err != nil {
		return nil, err
	}
	v, ok := values[name]
	if !ok {
		return nil, errs.NoData.Err()
	}
	if name == meta.AccessList {
		e, err := c.GetAttr(ctx, req, ino)
		return meta.ListWithMode(v, e.Attr.Mode), err
	}
	return v, nil
}

// ListXattr returns the names of all extended attributes.
func (c *Client) ListXattr(ctx context.Context, _ vfs.Request, ino ids.Inode) ([]string, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	names, _, err := c.leases.getXattrs(ctx, ino)
	return names, err
}

// SetXattr sets an extended attribute.
func (c *Client) SetXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string, value []byte, flags uint32) error {
	if len(name) > meta.MaxName || len(value) > meta.MaxXattr {
		return errs.Range.Err()
	}
	op := meta.Op{Kind: meta.OpSetXattr, Ino: ino, Name: name, Value: value, Flags: flags &^ vfs.XattrKillSetgid, Time: c.cfg.stamp()}
	if flags&vfs.XattrKillSetgid != 0 {
		op.Mask = meta.KillPriv
	}
	return c.namespace.changeXattr(ctx, req, op)
}

// RemoveXattr removes an extended attribute.
func (c *Client) RemoveXattr(ctx context.Context, req vfs.Request, ino ids.Inode, name string) error {
	return c.namespace.changeXattr(ctx, req, meta.Op{Kind: meta.OpRemoveXattr, Ino: ino, Name: name, Time: c.cfg.stamp()})
}

// changeXattr sets or removes an extended attribute, locally or at the leader.
func (ns *namespace) changeXattr(ctx context.Context, req vfs.Request, op meta.Op) error {
	ctx, cancel := ns.sess.Uninterruptible(ctx, req)
	defer cancel()
	if was, err := ns.sess.DoneBefore(ctx, req); was || err != nil {
		return err
	}
	if err := ns.writer.admitExtras(ctx, req, &op); err != nil {
		return err
	}
	in := ns.inodes.get(op.Ino)
	done, err := ns.xattrLocal(ctx, req, op, in)
	if err != nil {
		return err
	}
	if done { // the kernel might apply an older attribute reply that another program has not processed yet
		ns.inodes.cfg.totals.bulk.note(in)
		return ns.kernel.invalidate(in, -1, 0)
	}
	var m effects
	m.touch(in)
	_, err = ns.atLeader(ctx, req, op, m)
	return err
}

// ownXattrs bounds the total size of an inode's extended attributes for local changes, in bytes. A log entry
// cannot hold many large values.
const ownXattrs = server.MaxOwnXattr

// xattrLocal changes an extended attribute locally, if possible. ACLs and capabilities go to the leader
// because they are tied to the mode and the content. The exception is an ACL that only repeats a mode, as cp
// -p, mv and sed -i set on every file.
func (ns *namespace) xattrLocal(ctx context.Context, req vfs.Request, op meta.Op, in *inode) (done bool, err error) {
	_, plain := op.PlainList(0)
	plain = plain && op.Flags == 0
	leaders := op.Name == meta.Capabilities || op.Name == meta.AccessList || op.Name == meta.DefaultList || len(op.Value) > ownXattrs
	if leaders && !plain && op.Kind == meta.OpSetXattr { // one that is to be removed is mostly not there
		return false, nil
	}
	if note := req.Recorded().Step; note != 0 || !ns.leases.acquireForNames(ctx, in) { // the request was sent to the leader, which may have executed it
		return false, nil
	}
	if _, _, err := ns.leases.getXattrs(ctx, op.Ino); err != nil {
		return false, nil
	}
	if plain {
		return ns.plainACLLocal(ctx, req, op, in)
	}
	op.Value = append([]byte{}, op.Value...) // it is lent
	return ns.tryLocal(ctx, req, &op, nil, in, nil, func() (bool, error) {
		if in.xattr.values == nil {
			return true, nil
		}
		_, exists := in.xattr.values[op.Name]
		if err := op.JudgeXattr(exists, len(in.xattr.values)); err != nil {
			return false, err
		}
		size := len(op.Value)
		for _, v := range in.xattr.values {
			size += len(v)
		}
		return size > ownXattrs || in.xattr.caps || leaders, nil
	}, func() { in.setXattr(&op) })
}

// setXattr does to what is cached what op does. The caller holds in.mu.
func (in *inode) setXattr(op *meta.Op) {
	in.attr.Changed(op.Time)
	in.xattr.values = maps.Clone(in.xattr.values) // callers of getXattrs may be reading it
	if in.xattr.values[op.Name] = op.Value; op.Kind == meta.OpRemoveXattr {
		delete(in.xattr.values, op.Name)
	}
	in.xattr.names = slices.Sorted(maps.Keys(in.xattr.values))
}

// errListed says that an inode has an access list, or may have.
var errListed = errs.E(errs.Exists, "", "", "the file has an ACL")

// plainACLLocal applies such an ACL as a change of mode, unless it replaces another ACL.
func (ns *namespace) plainACLLocal(ctx context.Context, req vfs.Request, op meta.Op, in *inode) (done bool, err error) {
	listed := func() bool { return in.xattr.values == nil || in.xattr.values[meta.AccessList] != nil }
	in.mu.Lock()
	dir := in.isDir()
	in.mu.Unlock()
	if dir {
		set := meta.Op{Kind: meta.OpSetAttr, Ino: op.Ino, Mask: meta.SetMode}
		return ns.tryLocal(ctx, req, &set, nil, in, nil, func() (bool, error) {
			set.Mode, _ = op.PlainList(in.attr.Mode)
			return listed(), nil
		}, func() {
			in.attr.Changed(set.Time)
			in.attr.Mode = set.Mode
		})
	}
	err = ns.writer.change(ctx, req, in, need{}, func(p *journal.Pending, _ *logEntry) error {
		if listed() {
			return errListed
		}
		if err := ns.inodes.cfg.authorize(&op, in); err != nil {
			return err
		}
		in.attr.Mode, _ = op.PlainList(in.attr.Mode)
		p.Set |= meta.SetMode
		in.touch(ns.kernel.cfg.stamp())
		ns.backlog.events.note(change.Attrib, in, fromKernel(req))
		in.kernel.keeps = 0 // the kernel must adopt the new mode from its next request
		return nil
	})
	if err == errListed {
		return false, nil
	}
	if err == nil {
		in.done()
	}
	return err == nil, err
}
