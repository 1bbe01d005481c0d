package rollback

import (
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Names may have changed places in any way. So all that is to get one back waits on the stage, under its old number; then
// the wrong names go, and then the right ones come. Wherever that is cut off, nothing that is needed is without a name.

// stageAt returns the name of the log's stage in a volume.
func (p *plan) stageAt(v ids.Volume) place {
	return place{v.Root(), fmt.Sprintf(".unum-undo-%d", p.log)}
}

// staged returns the place of an inode of the log on the stage, which is made if there is none.
func (p *plan) staged(ino ids.Inode) (place, error) {
	at := p.stageAt(ino.Volume())
	stage, err := p.Tree.at(p.ctx, at)
	if err == nil && stage.Ino == 0 {
		err = p.do(func() (err error) {
			stage, err = p.direct.Mkdir(p.ctx, at.Dir, at.Name, 0o700, 0, 0)
			return err
		})
	}
	if err == nil && (!isDir(&stage) || stage.Uid != 0 || stage.Mode&0o077 != 0) { // he would get at all that passes through it
		err = errs.E(errs.Exists, "", at.Name, "user %d has taken this name in the volume's root", stage.Uid).WithRemedy("remove it")
	}
	return place{stage.Ino, fmt.Sprint(uint64(ino))}, err
}

func (p *plan) putNamesBack(volumes map[ids.Volume]bool, since clock.Instant) error {
	var made []entry
	for _, at := range p.wrong {
		if was := p.names[at].was; was != 0 {
			if err := p.stage(was, &made); err != nil {
				return err
			}
		}
	}
	if len(made) > 0 { // from the stage they go where only the log says what they are
		if err := p.secure(p.ctx, volumes, since); err != nil {
			return err
		}
		if err := p.record(since, made...); err != nil {
			return err
		}
	}
	todo := map[place]bool{}
	for _, at := range p.wrong {
		todo[at] = true
	}
	for _, at := range p.wrong {
		if err := p.clear(at, todo); err != nil {
			return err
		}
	}
	for _, at := range p.wrong {
		if err := p.give(at); err != nil {
			return err
		}
	}
	for v := range volumes {
		if err := p.strike(v); err != nil {
			return err
		}
	}
	return nil
}

// stage brings an inode of the log to the stage. One that is gone is made again, and noted in made.
func (p *plan) stage(ino ids.Inode, made *[]entry) error {
	on, err := p.staged(ino)
	if err != nil {
		return err
	}
	there, err := p.Tree.at(p.ctx, on)
	a := p.now[ino]
	switch {
	case err != nil || there.Ino != 0 && a.Ino != 0:
		return err
	case isDir(&a):
		return p.stageDir(a.Ino, on)
	case a.Ino != 0:
		return p.do(func() error { return p.direct.Link(p.ctx, a.Ino, on.Dir, on.Name) })
	case there.Ino == 0:
		x := p.inodes[ino]
		if err := p.do(func() (err error) {
			there, err = p.direct.Make(p.ctx, on.Dir, on.Name, *x.Attr, x.Target)
			return err
		}); err != nil {
			return err
		}
	}
	if isFile(&there) { // who reads it before all is done is to be heard of
		if _, err := p.client.SwapTag(p.ctx, there.Ino, markName, markOf([]*jobLog{{ino: p.log}}), false); err != nil {
			return err
		}
	}
	p.anew[ino], p.now[ino] = there.Ino, there
	*made = append(*made, entry{Kind: kindAnew, Was: ino, Ino: there.Ino})
	return nil
}

// stageDir moves a directory to the stage from wherever it is.
func (p *plan) stageDir(ino ids.Inode, on place) error {
	at, known := p.where[ino]
	if at = p.here(at); !known { // a stranger has moved it
		a, err := p.direct.Stat(p.ctx, ino)
		if err != nil {
			return err
		}
		list, err := p.client.Entries(p.ctx, a.Parent)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(list, func(e meta.Dirent) bool { return e.Ino == ino })
		if i < 0 {
			return errs.NotFound.Err()
		}
		at = place{a.Parent, list[i].Name}
	}
	return p.move(at, on)
}

func (p *plan) move(at, to place) error {
	return p.do(func() error { return p.direct.Rename(p.ctx, at.Dir, at.Name, to.Dir, to.Name) })
}

func (p *plan) remove(at place) error {
	return p.do(func() error { return p.direct.Remove(p.ctx, at.Dir, at.Name) })
}

// clear has a wrong name lead to nothing, if it is still in todo.
func (p *plan) clear(at place, todo map[place]bool) error {
	if !todo[at] || p.at[at].Ino == 0 {
		return nil
	}
	delete(todo, at)
	here := p.here(at)
	a, err := p.Tree.at(p.ctx, here)
	if err != nil || a.Ino == 0 { // it is on the stage
		return err
	}
	switch x := p.inodes[a.Ino]; {
	case x == nil || isDir(&a) && !x.born():
	case !isDir(&a):
		return p.remove(here)
	default:
		names, err := p.direct.List(p.ctx, a.Ino)
		for _, name := range names {
			if err == nil {
				err = p.clear(place{a.Ino, name}, todo)
			}
		}
		if err == nil {
			err = p.remove(here)
		}
		if !errs.Has(err, errs.NotEmpty) {
			return err
		}
	}
	// It is a stranger's, or has something of his, or he has removed where it belongs.
	if err := p.tell(p.ctx, []ids.Inode{p.log}, fmt.Sprintf("%s was used by another process", p.shown(p.names[at].path, a.Ino))); err != nil || p.names[at].was == 0 {
		return err
	}
	return p.move(here, place{here.Dir, fmt.Sprintf(".unum-since-%d", a.Ino.Shown())})
}

// give has a name lead to what it did.
func (p *plan) give(at place) error {
	was, here := p.names[at].was, p.here(at)
	if was == 0 {
		return nil
	}
	a := p.now[was]
	if !isDir(&a) {
		return p.do(func() error { return p.direct.Link(p.ctx, a.Ino, here.Dir, here.Name) })
	}
	on, err := p.staged(was)
	if err != nil {
		return err
	}
	return p.move(on, here)
}

// strike removes a volume's stage, if it has one.
func (p *plan) strike(v ids.Volume) error {
	at := p.stageAt(v)
	stage, err := p.Tree.at(p.ctx, at)
	if err != nil || !isDir(&stage) || stage.Uid != 0 {
		return err
	}
	names, err := p.direct.List(p.ctx, stage.Ino)
	for _, name := range names {
		if err == nil {
			err = p.remove(place{stage.Ino, name})
		}
	}
	if err != nil {
		return err
	}
	return p.remove(at)
}
