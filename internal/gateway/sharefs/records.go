package sharefs

import (
	"context"

	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Records are the extended attributes of a share's root, in which a gateway keeps its own data. It chooses names
// that begin with "trusted.", which no client of a share can reach. Like a View, Records should last for one request.
type Records struct{ view *View }

// Records returns the share's records. It does no I/O.
func (fs *FS) Records() Records { return Records{fs.As(inproc.Who{})} }

// All returns all attributes as they were at one moment. The caller must not modify them.
func (r Records) All(ctx context.Context) (map[string][]byte, error) {
	fs := r.view.fs
	values, err := fs.service.cfg.Client.AllXattrs(ctx, fs.Root.Inode)
	return values, stale(err)
}

// Set stores a record. flags is 0, vfs.XattrCreate or vfs.XattrReplace.
func (r Records) Set(ctx context.Context, name string, value []byte, flags uint32) error {
	fs := r.view.fs
	if err := r.view.beginChange(fs.Root); err != nil {
		return err
	}
	return stale(fs.service.cfg.Client.SetXattr(ctx, vfs.Request{InProcess: true}, fs.Root.Inode, name, value, flags))
}

// Remove deletes a record, or returns class NoData.
func (r Records) Remove(ctx context.Context, name string) error {
	fs := r.view.fs
	if err := r.view.beginChange(fs.Root); err != nil {
		return err
	}
	return stale(fs.service.cfg.Client.RemoveXattr(ctx, vfs.Request{InProcess: true}, fs.Root.Inode, name))
}

// Sync makes the changes durable.
func (r Records) Sync(ctx context.Context) error { return r.view.Sync(ctx, r.view.fs.Root) }
