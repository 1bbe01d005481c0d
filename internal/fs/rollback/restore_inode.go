package rollback

import (
	"bytes"
	"io"
	"maps"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// putInodeBack makes an inode as it was, but for its names. Each step is left out if there is nothing to do, and comes
// before those whose work it spoils: a write takes capabilities away, and an access list sets the mode.
func (p *plan) putInodeBack(x *past) error {
	a, err := p.alive(p.ctx, p.current(x.Ino))
	if err != nil || a.Ino == 0 {
		return err
	}
	if p.outputs[x.Ino] && len(x.pieces) == 0 && a.Size != p.now[x.Ino].Size { // another process has just appended
		p.shared[x.Ino] = true
		return nil
	}
	was := x.Attr
	set := func(differs bool, mask uint32) error {
		if !differs {
			return nil
		}
		s := vfs.SetAttr{Mask: mask, Mode: was.Mode & 0o7777, Uid: was.Uid, Gid: was.Gid, Size: was.Size, Atime: was.Atime, Mtime: was.Mtime}
		return p.do(func() error { return p.direct.SetAttr(p.ctx, a.Ino, s) })
	}
	if err := set(a.Uid != was.Uid || a.Gid != was.Gid, meta.SetUid|meta.SetGid); err != nil {
		return err
	}
	if isFile(&a) {
		if err := set(a.Size != was.Size, meta.SetSize); err != nil {
			return err
		}
		if err := p.putContentBack(x, a.Ino); err != nil {
			return err
		}
	}
	if err := p.putXattrsBack(x, a.Ino); err != nil {
		return err
	}
	if a, err = p.direct.Stat(p.ctx, a.Ino); err != nil {
		return err
	}
	if err := set(a.Mode != was.Mode && a.Mode&syscall.S_IFMT != syscall.S_IFLNK, meta.SetMode); err != nil {
		return err
	}
	// Others may have changed names in a directory that was there all the time.
	return set(a.Mtime != was.Mtime && (!isDir(&a) || a.Ino != x.Ino), meta.SetMtime|meta.SetAtime)
}

// putContentBack writes the chunks that differ: so holes stay holes.
func (p *plan) putContentBack(x *past, ino ids.Inode) error {
	done := chunks{}
	for _, pc := range x.pieces {
		end := min(pc.to, x.Attr.Size)
		if pc.from >= end {
			continue
		}
		e, _, err := decode(io.NewSectionReader(file{p.ctx, p.Tree, p.log}, pc.at, int64(pc.size)))
		if err != nil {
			return err
		}
		was, is := make([]byte, end-pc.from), make([]byte, end-pc.from)
		copy(was, e.Data)
		if _, err := p.direct.ReadAt(p.ctx, ino, is, int64(pc.from)); err != nil {
			return err
		}
		wrong := func(i int) bool {
			to := min(i+chunk, len(was))
			return !done.has(pc.from+uint64(i)) && !bytes.Equal(was[i:to], is[i:to])
		}
		for i := 0; i < len(was); i += chunk {
			first := i
			for i < len(was) && wrong(i) {
				i += chunk
			}
			if i == first {
				continue
			}
			if err := p.do(func() error {
				return p.direct.WriteAt(p.ctx, ino, was[first:min(i, len(was))], int64(pc.from)+int64(first))
			}); err != nil {
				return err
			}
		}
		done.add(pc.from, end)
	}
	return nil
}

func (p *plan) putXattrsBack(x *past, ino ids.Inode) error {
	has, err := p.xattrs(p.ctx, ino)
	if err != nil {
		return err
	}
	for name := range has {
		if _, had := x.Xattrs[name]; !had {
			if err := p.do(func() error { return p.direct.RemoveXattr(p.ctx, ino, name) }); err != nil {
				return err
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(x.Xattrs)) {
		if is, there := has[name]; !there || !bytes.Equal(is, x.Xattrs[name]) {
			if err := p.do(func() error { return p.direct.SetXattr(p.ctx, ino, name, x.Xattrs[name], false) }); err != nil {
				return err
			}
		}
	}
	return nil
}
