package archive

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// disarm applies Update.Foreign. A device keeps its name, which later streams may refer to.
func (u *Update) disarm(f *File) {
	if !u.Foreign {
		return
	}
	if f.Rdev = 0; f.kind() != unix.S_IFDIR {
		f.Mode &^= unix.S_ISUID | unix.S_ISGID
	}
	f.Xattrs = slices.DeleteFunc(f.Xattrs, func(x Xattr) bool { return meta.Private(x.Name) || privileged(x.Name) })
}

func privileged(xattr string) bool {
	return !strings.HasPrefix(xattr, "user.") && xattr != meta.AccessList && xattr != meta.DefaultList
}

// disarmExisting precedes foreign writes to a file, which may have privileges from before its volume was demoted. The
// stream can end before the file gets its attributes.
func (u *Update) disarmExisting(a meta.Attr) error {
	names, err := u.Files.ListXattr(u.ctx, a.Ino)
	if err != nil || a.Mode&(unix.S_ISUID|unix.S_ISGID) == 0 && !slices.ContainsFunc(names, privileged) {
		return err
	}
	if err := u.setAttrs(a.Ino, &File{Mode: unix.S_IFREG, Uid: a.Uid, Gid: a.Gid, Size: a.Size}); err != nil {
		return err
	}
	return u.save()
}

// lookup follows no symbolic link, and stays in the volume.
func (u *Update) lookup(dir ids.Inode, name string) (meta.Attr, error) {
	return u.Files.LookupInVolume(u.ctx, dir, name, errOther)
}

// walk returns the file at a path in the volume.
func (u *Update) walk(path string) (meta.Attr, error) {
	names, err := split(path)
	if err != nil {
		return meta.Attr{}, err
	}
	return u.Files.Resolve(u.ctx, meta.Attr{Ino: u.Volume.Root()}, names, errOther)
}

// make creates an inode unless the name already leads to one of that type.
func (u *Update) make(dir ids.Inode, name string, f *File) (meta.Attr, error) {
	a, err := u.lookup(dir, name)
	if errs.Has(err, errs.NotFound) {
		like := meta.Attr{Mode: f.Mode & (unix.S_IFMT | 0o777), Uid: f.Uid, Gid: f.Gid, Rdev: f.Rdev}
		return u.Files.Make(u.ctx, dir, strings.Clone(name), like, f.Target)
	}
	if err == nil && a.Mode&unix.S_IFMT != f.kind() {
		err = errBad
	}
	return a, err
}

func (u *Update) link(from string, dir ids.Inode, name string) error {
	a, err := u.walk(from)
	if err != nil {
		return err
	}
	return unless(errs.Exists, u.Files.Link(u.ctx, a.Ino, dir, name))
}

// updateRemoval bounds the depth of a removal, because renames can build a deeper tree than any path could.
var updateRemoval = inproc.Removal{OtherVolume: errOther, Enter: func(_ meta.Attr, depth int) (bool, error) {
	if depth >= maxDepth {
		return false, errs.E(errs.TooLong, "", "", "directories are nested over %d levels deep", maxDepth)
	}
	return true, nil
}}

// open begins the changes of a file's content, at a size.
func (u *Update) open(a meta.Attr, f *File, size uint64) (err error) {
	if f.Size > meta.MaxFile {
		return errBad
	}
	if u.Foreign {
		if err := u.disarmExisting(a); err != nil {
			return err
		}
	}
	if u.file, err = u.Files.Open(u.ctx, a.Ino, true); err != nil {
		return err
	}
	if u.its = f; a.Size == size {
		return nil
	}
	return u.file.SetAttr(u.ctx, vfs.SetAttr{Mask: meta.SetSize, Size: size})
}

// finish ends them.
func (u *Update) finish() error {
	file, f := u.file, u.its
	if u.file, u.its = nil, nil; file == nil {
		return nil
	}
	defer file.Close()
	return u.setAttrs(file.Ino(), f)
}

func (u *Update) setAttrs(ino ids.Inode, f *File) error {
	a, err := u.Files.Stat(u.ctx, ino)
	if err != nil {
		return err
	}
	if a.Mode&unix.S_IFMT != f.kind() {
		return errBad
	}
	if u.Foreign && a.Rdev != 0 { // a real device from before a demotion
		return nil
	}
	s := vfs.SetAttr{Mask: meta.SetAtime | meta.SetMtime, Mode: f.Mode & 0o7777, Uid: f.Uid, Gid: f.Gid, Size: f.Size, Atime: f.Atime, Mtime: f.Mtime}
	if a.Uid != f.Uid || a.Gid != f.Gid {
		s.Mask |= meta.SetUid | meta.SetGid
	}
	if a.Mode != f.Mode && f.kind() != unix.S_IFLNK {
		s.Mask |= meta.SetMode
	}
	if a.Size != f.Size && f.kind() == unix.S_IFREG {
		s.Mask |= meta.SetSize
	}
	if err := u.Files.SetAttr(u.ctx, ino, s); err != nil {
		return err
	}
	names, err := u.Files.ListXattr(u.ctx, ino)
	for _, name := range slices.Clone(names) {
		if err == nil && !meta.Private(name) && !slices.ContainsFunc(f.Xattrs, func(x Xattr) bool { return x.Name == name }) {
			err = u.Files.RemoveXattr(u.ctx, ino, name)
		}
	}
	for i := 0; err == nil && i < len(f.Xattrs); i++ {
		err = u.Files.SetXattr(u.ctx, ino, f.Xattrs[i].Name, f.Xattrs[i].Value, false)
	}
	return err
}
