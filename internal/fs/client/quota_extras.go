package client

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// admitFile counts the inode that op creates against the quotas.
func (fw *fileWriter) admitFile(ctx context.Context, req vfs.Request, op *meta.Op) error {
	limits := fw.cfg.limits()
	if limits.None() {
		return nil
	}
	_, inherited, err := fw.leases.getXattrs(ctx, op.Parent)
	if unlessDenied(err) != nil {
		return err
	}
	file := quota.Amount{Bytes: meta.Overhead(op.CreateExtras(len(inherited[meta.DefaultList]))), Files: 1}
	return fw.withinQuota(ctx, req, nil, func() error { return fw.usage.admit(limits, op.Uid, file, file, true) })
}

// unlessDenied lets a client node's user change what they may not read. The leader enforces the quota then.
func unlessDenied(err error) error {
	if meta.IsDenial(errs.ClassOf(err)) {
		return nil
	}
	return err
}

// admitExtras counts what an OpLink or OpSetXattr adds to an inode's overhead against the space and the quotas.
func (fw *fileWriter) admitExtras(ctx context.Context, req vfs.Request, op *meta.Op) error {
	limits := fw.cfg.limits()
	if op.Kind == meta.OpRemoveXattr || op.Ino == op.Ino.Volume().Root() || limits.None() && fw.cfg.Space() > Reserve {
		return nil
	}
	e, err := fw.leases.getAttr(ctx, req, op.Ino)
	if err != nil {
		return err
	}
	_, values, err := fw.leases.getXattrs(ctx, op.Ino)
	if unlessDenied(err) != nil {
		return err
	}
	before := e.Attr.Extras()
	for name, v := range values {
		before += meta.XattrExtras(name, len(v))
	}
	after := before + meta.LinkExtras
	if op.Kind == meta.OpSetXattr {
		after = before + meta.XattrExtras(op.Name, len(op.Value))
		if old, exists := values[op.Name]; exists {
			after -= meta.XattrExtras(op.Name, len(old))
		}
	}
	if meta.Overhead(after) <= meta.Overhead(before) {
		return nil
	}
	more := quota.Amount{Bytes: meta.Overhead(after) - meta.Overhead(before)}
	if err := fw.checkSpace(ctx, req, int(more.Bytes)); err != nil {
		return err
	}
	return fw.withinQuota(ctx, req, nil, func() error { return fw.usage.admit(limits, e.Attr.Uid, more, more, true) })
}
