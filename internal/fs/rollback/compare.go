package rollback

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// plan is a history, held against the tree.
type plan struct {
	*Tree
	*history
	ctx  context.Context
	firm string // the doubt, unless it comes of the comparison
	gone string // why the job could not go on, though all were put back

	now   map[ids.Inode]meta.Attr // of the log's inodes that have names; under the old number, of what was made in their place
	at    map[place]meta.Attr     // what the log's names lead to
	wrong []place                 // those that are to be put back
	where map[ids.Inode]place     // one of those, for what is there
	gain  map[ids.Inode]int       // how many names an inode will have more
	paths map[ids.Inode]string    // of directories

	shared map[ids.Inode]bool // output files that stay as they are
}

// compare reads a log, and finds what is to be done and what strangers did to names.
func (t *Tree) compare(ctx context.Context, log ids.Inode) (*plan, error) {
	h, err := t.read(ctx, log)
	if err != nil {
		return nil, err
	}
	p := &plan{Tree: t, history: h, ctx: ctx, now: map[ids.Inode]meta.Attr{}, at: map[place]meta.Attr{},
		where: map[ids.Inode]place{}, gain: map[ids.Inode]int{}, paths: map[ids.Inode]string{}, shared: map[ids.Inode]bool{}}
	inLog := h.doubt
	for _, x := range h.order {
		a, err := t.alive(ctx, p.current(x.Ino))
		if err != nil {
			return nil, err
		}
		if a.Ino != 0 {
			p.now[x.Ino] = a
		}
	}
	for _, at := range h.places {
		if _, twice := p.at[at]; !twice && h.names[at] != nil {
			if err := p.compareName(at); err != nil {
				return nil, err
			}
		}
	}
	for _, x := range h.order {
		if err := p.compareInode(x); err != nil {
			return nil, err
		}
	}
	if err := p.compareHeld(); err != nil {
		return nil, err
	}
	if err := p.compareOutputs(); err != nil {
		return nil, err
	}
	why, err := t.doubtOf(ctx, log) // last: who has held a file until now has told it
	h.doubt, p.firm = cmp.Or(why, h.doubt), cmp.Or(why, inLog)
	return p, err
}

// current returns the number that an inode of the log has now.
func (p *plan) current(ino ids.Inode) ids.Inode { return cmp.Or(p.anew[ino], ino) }

// here returns where a name of the log is now.
func (p *plan) here(at place) place { return place{p.current(at.Dir), at.Name} }

// lives reports whether an inode of the log has a name.
func (p *plan) lives(ino ids.Inode) bool { return p.now[ino].Ino != 0 }

// compareName looks what a name leads to.
func (p *plan) compareName(at place) error {
	n := p.names[at]
	dir, err := p.alive(p.ctx, p.current(at.Dir))
	var a meta.Attr
	if err == nil && dir.Ino != 0 {
		a, err = p.Tree.at(p.ctx, p.here(at))
	}
	if err != nil {
		return err
	}
	p.at[at] = a
	if a.Ino == p.current(n.was) && (p.begun != nil || n.allows(a.Ino)) {
		return nil
	}
	if empty := a.Size == 0 || a.Mode&syscall.S_IFMT == syscall.S_IFLNK; n.meant != nil && n.meant.New && a.Ino != 0 && p.inodes[a.Ino] == nil && empty {
		p.learn(&entry{Kind: kindBorn, Ino: a.Ino, Path: n.path}) // the log ends between the making and its entry
		p.now[a.Ino], n.left = a, a.Ino
	}
	switch {
	case n.allows(a.Ino):
	case a.Ino == 0 && p.begun == nil:
		p.doubts("%s was removed or renamed by another process", p.shown(n.path, n.left))
	case a.Ino != 0 && (p.begun == nil || p.inodes[a.Ino] == nil):
		p.doubts("%s was made or replaced by another process", p.shown(n.path, a.Ino))
	}
	if a.Ino == p.current(n.was) {
		return nil
	}
	if n.was != 0 && (dir.Ino == 0 && !p.remakes(at.Dir) || !p.lives(n.was) && !p.remakes(n.was)) {
		p.doubts("%s cannot be made again: another process has removed a part of it, or its directory", p.shown(n.path, n.was))
		return nil // what is there stays
	}
	p.wrong, p.where[a.Ino] = append(p.wrong, at), at
	p.gain[a.Ino]--
	p.gain[n.was]++
	return nil
}

// remakes reports whether an inode that has no name any more can be made again.
func (p *plan) remakes(ino ids.Inode) bool {
	x := p.inodes[ino]
	return x != nil && !x.born() && x.complete()
}

// compareInode looks whether an inode has other names than the job has left it with, or a directory that it made has.
func (p *plan) compareInode(x *past) error {
	a := p.now[x.Ino]
	if x.born() && isDir(&a) {
		names, err := p.direct.List(p.ctx, x.Ino)
		if errs.Has(err, errs.NotFound) { // the job runs, and has just removed it
			return nil
		}
		if i := slices.IndexFunc(names, func(name string) bool { return p.names[place{x.Ino, name}] == nil }); i >= 0 {
			p.doubts("%s was made by another process, in a directory of the job's", p.shown(path.Join(p.path(x), names[i]), x.Ino))
		}
		return err
	}
	if p.begun != nil { // names are on their way
		return nil
	}
	had, has := 0, int(a.Nlink)
	if !x.born() {
		had = int(x.Attr.Nlink)
	}
	if !x.born() && isDir(x.Attr) {
		had, has = 1, min(has, 1)
	}
	if has += p.gain[x.Ino]; has > had {
		p.doubts("%s was given a name by another process", p.shown(p.path(x), x.Ino))
	}
	moved := has < had
	switch {
	case x.At == nil || had > 1: // which of its names were there is not known
	case p.names[*x.At] == nil:
		there, err := p.Tree.at(p.ctx, *x.At)
		if err != nil {
			return err
		}
		moved = moved || there.Ino != x.Ino
	default:
		moved = moved || p.names[*x.At].was != x.Ino
	}
	if moved {
		p.doubts("%s was removed or renamed by another process", p.shown(x.Path, x.Ino))
	}
	return nil
}

// path returns where an inode of the log is, or was last; it may be empty.
func (p *plan) path(x *past) string {
	at, moved := p.where[x.Ino]
	if !moved && x.At == nil {
		return x.Path
	} else if !moved {
		at = *x.At
	}
	dir, known := p.paths[at.Dir]
	if !known {
		dir, _ = p.client.Path(p.ctx, p.current(at.Dir), p.cfg.Entry) // it is for people, and the log has one
		p.paths[at.Dir] = dir
	}
	if dir == "" {
		return x.Path
	}
	return path.Join(dir, at.Name)
}

// changed returns the inodes that are to be put back or removed: not those that have come and gone.
func (p *plan) changed() []*past {
	return slices.DeleteFunc(slices.Clone(p.order), func(x *past) bool { return p.shared[x.Ino] || !p.lives(x.Ino) && p.gain[x.Ino] <= 0 })
}

// pathsTold is how many paths Look returns.
const pathsTold = 20

// Since is what a job has changed since a checkpoint.
type Since struct {
	Files int      // of all kinds: changed, made, renamed or removed
	Paths []string // of the first ones, from the tree's root; "inode N" for one whose path is not known
	Doubt string   // why it is not to be put back; empty: it may
	Gone  string   // why not even with force
}

// Look says what PutBack would do, and changes nothing. While the job adds to the log, that is not compared with the tree: what
// strangers did to names may be missed then. Class NotFound: the log is gone.
func (t *Tree) Look(ctx context.Context, log ids.Inode) (Since, error) {
	p, err := t.compare(ctx, log)
	if err != nil {
		return Since{}, errs.Wrap(err, "list the job's changes", "")
	}
	changed := p.changed()
	s := Since{Files: len(changed), Doubt: p.doubt, Gone: p.gone}
	if a, err := t.alive(ctx, log); err == nil && int64(a.Size) != p.whole {
		s.Doubt, s.Gone = p.firm, ""
	}
	for _, x := range changed[:min(len(changed), pathsTold)] {
		if path := cmp.Or(p.path(x), fmt.Sprintf("inode %d", x.Ino.Shown())); slices.Contains(s.Paths, path) {
			s.Files-- // one has taken the place of the other
		} else {
			s.Paths = append(s.Paths, path)
		}
	}
	return s, nil
}
