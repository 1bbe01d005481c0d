package vmapi

import (
	"cmp"
	"context"
	"io"
	"path/filepath"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/driver/vm"
)

// variablesSuffix turns the name of the first disk into that of the UEFI variables.
const variablesSuffix = ".efivars"

func caller(ctx context.Context) inproc.Who {
	peer := api.Peer(ctx)
	return inproc.Who{UID: peer.UID, GID: peer.GID, Groups: peer.Groups, Also: peer.Also}
}

// image is a file that a user may attach.
type image struct {
	vm.Disk
	attr      meta.Attr
	needsUEFI bool
}

// readerAt adapts a function to io.ReaderAt.
type readerAt func([]byte, int64) (int, error)

func (r readerAt) ReadAt(p []byte, off int64) (int, error) {
	n, err := r(p, off)
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

// inspect identifies a file with a user's rights, and makes it durable. It detects an empty format.
func (sv *Server) inspect(ctx context.Context, who inproc.Who, path, format string, write bool) (d image, err error) {
	if d.Path, err = filepath.Rel(sv.cfg.Mount, path); err != nil || !filepath.IsLocal(d.Path) {
		return d, invalid("it must be in %s, where every node can reach it", sv.cfg.Mount)
	}
	if d.attr, err = sv.cfg.Files.Walk(ctx, who, d.Path); err != nil {
		return d, err
	}
	want, verbs := uint32(meta.MayRead), "read"
	if write {
		want, verbs = meta.MayRead|meta.MayWrite, "read and write"
	}
	switch may, err := sv.cfg.Files.Permits(ctx, who, d.attr, want); {
	case err != nil:
		return d, err
	case d.attr.Mode&syscall.S_IFMT != syscall.S_IFREG:
		return d, invalid("it is not a regular file")
	case !may:
		return d, errs.E(errs.Permission, "", "", "the machine's owner needs permission to %s it", verbs)
	case sv.cfg.Session(d.attr.Ino.Volume()):
		return d, errs.E(errs.NotSupported, "", "", "it is in a session volume, where nodes work on their own copies of a file")
	}
	f, err := sv.cfg.Files.Open(ctx, d.attr.Ino, write)
	if err != nil {
		return d, err
	}
	defer f.Close()
	header := make([]byte, vm.HeaderSize)
	n, err := f.ReadAt(ctx, header, 0)
	if d.Inode, d.Format = uint64(d.attr.Ino.Shown()), format; err == nil && format == "" {
		d.Format, err = vm.DetectFormat(header[:n])
	}
	d.needsUEFI = vm.NeedsUEFI(readerAt(func(p []byte, off int64) (int, error) { return f.ReadAt(ctx, p, off) }), d.Format)
	return d, cmp.Or(err, f.Sync(ctx))
}

// variables returns the store of UEFI variables at a relative path, and creates it from a template if there is none.
func (sv *Server) variables(ctx context.Context, who inproc.Who, relative string, template func() ([]byte, error)) (*vm.Disk, error) {
	path := filepath.Join(sv.cfg.Mount, relative)
	d, err := sv.inspect(ctx, who, path, vm.Raw, true)
	if errs.Has(err, errs.NotFound) {
		if err = sv.createVariables(ctx, who, relative, template); err == nil {
			d, err = sv.inspect(ctx, who, path, vm.Raw, true)
		}
	}
	if err == nil {
		err = checkVariables(d, who)
	}
	return &d.Disk, errs.Wrap(err, "UEFI variables", path)
}

func checkVariables(d image, who inproc.Who) error {
	switch {
	case d.attr.Uid != who.UID: // the user has not named this file, and it decides what the guest boots
		return errs.E(errs.Permission, "", "", "the file belongs to another user than the machine")
	case d.attr.Size != vm.VariablesSize:
		return invalid("the file has %d bytes instead of %d; move it away to get a new one", d.attr.Size, vm.VariablesSize)
	}
	return nil
}

// readVariables returns the content of a store. With orEmpty, a missing one is empty.
func (sv *Server) readVariables(ctx context.Context, who inproc.Who, relative string, orEmpty bool) ([]byte, error) {
	path := filepath.Join(sv.cfg.Mount, relative)
	d, err := sv.inspect(ctx, who, path, vm.Raw, false)
	switch {
	case errs.Has(err, errs.NotFound) && orEmpty:
		return vm.NewVariables()
	case errs.Has(err, errs.NotFound):
		return nil, errs.E(errs.NotFound, "", "", "the machine's boot entries were in %q, which is gone", path).
			WithRemedy("put that file beside the first disk, or add --firmware uefi to start without them")
	case err == nil:
		err = checkVariables(d, who)
	}
	if err != nil {
		return nil, errs.Wrap(err, "copy", path)
	}
	f, err := sv.cfg.Files.Open(ctx, d.attr.Ino, false)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	content := make([]byte, vm.VariablesSize)
	n, err := f.ReadAt(ctx, content, 0)
	return content[:n], err
}

func (sv *Server) createVariables(ctx context.Context, who inproc.Who, relative string, template func() ([]byte, error)) error {
	content, err := template()
	if err != nil {
		return err
	}
	dir, err := sv.cfg.Files.Walk(ctx, who, filepath.Dir(relative))
	if err != nil {
		return err
	}
	if may, err := sv.cfg.Files.Permits(ctx, who, dir, meta.MayWrite|meta.MayExec); err != nil {
		return err
	} else if !may {
		return errs.E(errs.Permission, "", "", "the machine's owner needs permission to create the file")
	}
	files := sv.cfg.Files.As(vfs.Request{Uid: who.UID, Gid: who.GID, Groups: who.Groups})
	f, err := files.Tmpfile(ctx, dir.Ino, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.WriteAt(ctx, content, 0); err != nil {
		return err
	}
	return files.Link(ctx, f.Ino(), dir.Ino, filepath.Base(relative))
}
