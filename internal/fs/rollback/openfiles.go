package rollback

import (
	"context"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
)

// A job needs more than that its own changes are undone: what it has open must be there, as it was. That is found out before
// anything is put back.

// Held is a file or directory that a job has open, has mapped, or works in.
type Held struct {
	Ino  ids.Inode
	Path string // from the tree's root, with a slash first
	// Exact says that the job counts on its content: it writes it, or has it mapped.
	Exact bool
	// AppendOnly says that it has it open only with O_WRONLY and O_APPEND.
	AppendOnly bool
}

// Hold notes in a new log what its job holds. That stands still, or does not run yet.
func (t *Tree) Hold(ctx context.Context, log ids.Inode, held []Held) error {
	var b []byte
	for i, h := range held {
		if h.Ino >= snapshot.Inodes { // its number means nothing on another node
			return errs.E(errs.NotSupported, "", t.shown(h.Path, h.Ino), "the job is using a file or directory of a snapshot")
		}
		e := entry{Kind: kindHeld, Ino: h.Ino, Path: h.Path}
		a, err := t.direct.Stat(ctx, h.Ino)
		output := false
		if err == nil && h.AppendOnly {
			output, err = t.isOutput(ctx, &a)
		}
		if err != nil {
			return errs.Wrap(err, "", t.shown(h.Path, h.Ino))
		}
		if h.Exact && !output {
			e.Attr = &a
		}
		if b = append(b, encode(e)...); len(b) < maxEntry/2 && i < len(held)-1 {
			continue
		}
		if err := t.append(ctx, log, b); err != nil {
			return errs.Wrap(err, "write to the log of a checkpoint", "")
		}
		b = nil
	}
	return nil
}

// compareHeld looks whether what the job holds will be as it was when all is put back.
func (p *plan) compareHeld() error {
	wrong := map[place]bool{}
	for _, at := range p.wrong {
		wrong[at] = true
	}
	for _, h := range p.held {
		ino, err := p.willLead(h.Path, wrong)
		if err != nil {
			return err
		}
		then := p.inodes[ino]
		switch name := p.shown(h.Path, h.Ino); {
		case ino == 0 && p.gone == "":
			p.gone = name + ", which the job has open, was removed or renamed by another process"
		case ino != h.Ino:
			p.doubts("%s, which the job has open, was replaced by another process", name)
		case h.Attr != nil:
			var a meta.Attr
			if then != nil && !then.born() {
				a = *then.Attr
			} else if a, err = p.alive(p.ctx, ino); err != nil {
				return err
			}
			if a.Size != h.Attr.Size || a.Mtime != h.Attr.Mtime {
				p.doubts("%s, which the job has open, was changed by another process", name)
			}
		}
	}
	return nil
}

// willLead returns what a path leads to when the wrong names are put back, by the log's numbers; 0: nothing.
func (p *plan) willLead(path string, wrong map[place]bool) (ids.Inode, error) {
	ino := ids.RootInode
	for name := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '/' }) {
		at := place{ino, name}
		if n := p.names[at]; n != nil && (wrong[at] || p.at[at].Ino == p.current(n.was)) {
			ino = n.was
		} else if a, err := p.Tree.at(p.ctx, p.here(at)); err == nil || errs.Has(err, errs.NotDir) {
			ino = a.Ino
		} else {
			return 0, err
		}
		if ino == 0 {
			break
		}
	}
	return ino, nil
}

// mayForce returns nil if a user could by himself undo all that others have done since. They may have taken rights from him.
func (p *plan) mayForce(who inproc.Who) error {
	const write, search = 2, 1
	check := func(a meta.Attr, want uint32, name string) error {
		may, err := p.direct.Permits(p.ctx, who, a, want)
		if err == nil && !may {
			err = errs.E(errs.Permission, "", name, "user %d may no longer change this file", who.UID)
		}
		return err
	}
	for _, x := range p.order {
		a := p.now[x.Ino]
		if a.Ino == 0 || x.born() || who.UID == 0 || a.Uid == who.UID && x.Attr.Uid == who.UID {
			continue
		}
		name := p.shown(p.path(x), x.Ino)
		xattrs, err := p.xattrs(p.ctx, a.Ino)
		if err != nil {
			return err
		}
		if a.Uid != x.Attr.Uid || a.Gid != x.Attr.Gid || a.Mode != x.Attr.Mode || string(xattrs[meta.AccessList]) != string(x.Xattrs[meta.AccessList]) {
			return errs.E(errs.Permission, "", name, "the file now has another owner or mode, which user %d may not restore", who.UID)
		}
		if err := check(a, write, name); err != nil && (len(x.pieces) > 0 || a.Mtime != x.Attr.Mtime) {
			return err
		}
	}
	for _, at := range p.wrong {
		dir, err := p.alive(p.ctx, p.current(at.Dir))
		if err == nil && dir.Ino != 0 && dir.Uid != who.UID {
			err = check(dir, write|search, p.shown(p.names[at].path, at.Dir))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
