package archive

import (
	"context"
	"errors"
	"io"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// pageNames is how many names of a directory are read at a time: as many as a listing gives.
const pageNames = meta.MaxListing

// Blocks has content. The bytes are the caller's until he calls done; once: he reads them only now.
type Blocks interface {
	Borrow(ctx context.Context, name ids.BlockName, once bool) (data []byte, done func(), err error)
}

// Source is where a volume is read.
type Source struct {
	Volume ids.Volume
	Name   string
	// Look calls f with the volume's metadata as it is at one moment. If that view fails, it may call f again with another.
	Look   func(f func(meta.View) error) error
	Blocks Blocks
	// Settings, if known, go into the backup's head.
	Settings *Settings
	// Shallow lowers the limit on the depth of trees to maxNesting.
	Shallow bool
	// Omit, if set, is told of each file that cannot be read and each tree that is too deep, and
	// the backup, which must be a full one, continues without them. Otherwise they are errors.
	Omit func(path string)
	// From, if set, makes a stream for an Update that has come so far.
	From *Position
	// Gaps are the files that such an Update does without.
	Gaps Gaps
}

// Send writes a backup of a volume as it was in a snapshot: of all, or of what has changed since another one.
func Send(ctx context.Context, w io.Writer, src Source, now meta.Snapshot, since *meta.Snapshot) error {
	if src.Omit != nil && since != nil {
		return errs.E(errs.Invalid, "", "", "only a full backup can leave files out")
	}
	s := &sender{ctx: ctx, src: src, now: now, since: since, out: newWriter(w), links: map[ids.Inode]*link{}}
	head := &Head{Version: wholeVersion, Volume: src.Name, Snapshot: Snapshot{now.Name, now.Time}, Settings: src.Settings}
	if s.out.whole = since == nil; since != nil {
		head.Version, head.Since = version, &Snapshot{since.Name, since.Time}
	}
	if src.From != nil && src.From.Path != "" {
		s.resume = src.From
	}
	err := s.possible()
	if err == nil {
		err = s.out.note(note{Head: head})
	}
	if err == nil {
		err = s.all()
	}
	if err == nil {
		err = s.out.end()
	}
	return err
}

// link is the first name of a file that has several, and how many are still to come.
type link struct {
	path string
	left uint32
}

// sender goes over a volume as it is in two snapshots: then, in since, and now. Without since
// nothing was there then.
type sender struct {
	ctx   context.Context
	src   Source
	now   meta.Snapshot
	since *meta.Snapshot
	out   *writer

	resume *Position // until the walk has reached it

	changed []ids.Inode // sorted: only these can differ, and those from next on
	next    ids.Inode
	links   map[ids.Inode]*link

	affected map[ids.Inode]bool // see findAffected; nil: every directory is visited
	removed  func(*meta.Attr)   // if set, leave calls it for each name of a file that is gone

	inspect func(e *entry, path string) error // if set, emit calls it instead of writing
}

// look calls f with the volume as it was then and as it is now. A call that a read has failed in may be repeated, so it
// must not have changed what the next depends on.
func (s *sender) look(f func(then, now meta.View) error) error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	return s.src.Look(func(v meta.View) error {
		then, now := v, v
		if s.now.ID != 0 { // else the present, of a source that does not change
			now = v.At(s.now)
		}
		if s.since != nil {
			then = v.At(*s.since)
		}
		for _, v := range []meta.View{then, now} { // one that was deleted has nothing: it must not be taken for empty
			if _, err := v.Stat(); err != nil {
				return err
			}
		}
		return f(then, now)
	})
}

// possible finds what may differ, and refuses what a receiver would have to give up halfway.
func (s *sender) possible() error {
	root := s.src.Volume.Root()
	err := s.look(func(_, now meta.View) error {
		mark, err := markIn(now, root)
		if err != nil || mark == "" || s.src.From != nil && s.since != nil && s.since.ID > s.now.ID { // no source may prevent a mirror's rollback
			return err
		}
		return errs.E(errs.Invalid, "", "", "the volume is not complete in snapshot %s: it contains %s, so it was being received or restored", s.now.Name, mark).
			WithRemedy("use another snapshot, or repeat the unum volume receive or restore and take a new snapshot")
	})
	if err != nil || s.since == nil {
		return err
	}
	if err := s.compared(); err != nil || s.since.ID < s.now.ID {
		return err
	}
	// The way back is gone in this very volume, in which others may stand. Only the walk finds them, and a
	// receiver acts on each step as it comes: so it is tried first. To hold the steps back would take memory without bound.
	trial := *s
	trial.out = newWriter(io.Discard)
	return trial.leave(root, nil)
}

// inTheWay is an error if another volume stands at a name, on the way back to a snapshot that lacks its
// directory, or has something else by that name.
func (s *sender) inTheWay(now meta.View, dir ids.Inode, name, path string, there bool) error {
	if s.since.ID < s.now.ID {
		return nil
	}
	if there {
		if a, is, err := named(now, dir, name); err != nil || !is || a.Volume != 0 {
			return err
		}
	}
	return errs.E(errs.Busy, "", strconv.Quote(join(path, name)), "another volume is mounted there, and snapshot %s does not contain its mount point", s.now.Name).
		WithRemedy("move or delete that volume: unum volume list")
}

// all goes over the whole volume.
func (s *sender) all() error {
	root := s.src.Volume.Root()
	top := entry{Dirent: meta.Dirent{Ino: root, Mode: unix.S_IFDIR}, placed: true}
	if err := s.look(func(then, now meta.View) (err error) {
		if top.now, err = now.GetAttr(root); err != nil {
			return err
		}
		f, err := describe(now, &top.now, "")
		if err != nil {
			return err
		}
		if s.out.top = headers(f, 0, false); s.since == nil {
			return nil
		}
		return top.was(then)
	}); err != nil {
		return err
	}
	if s.since != nil {
		if err := s.findAffected(); err != nil {
			return err
		}
	}
	if s.since != nil && s.resume == nil {
		if err := s.leave(root, nil); err != nil {
			return err
		}
	}
	return s.arrive(&top, nil)
}

// compared finds what may differ.
func (s *sender) compared() error {
	return s.src.Look(func(v meta.View) (err error) {
		s.changed, s.next, err = v.Changed(*s.since, s.now)
		if gaps := s.src.Gaps; gaps.any() { // the walks must visit these files, even if they are unchanged
			s.changed = slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.changed, gaps.Then, gaps.Now))))
		}
		return err
	})
}

// touched reports whether an inode may differ between then and now.
func (s *sender) touched(ino ids.Inode) bool {
	if s.since == nil || ino >= s.next {
		return true
	}
	_, is := slices.BinarySearch(s.changed, ino)
	return is
}

func join(dir, name string) string {
	if dir == "" {
		return name
	}
	return dir + "/" + name
}

// leads reports whether a name leads to an inode.
func leads(v meta.View, dir ids.Inode, name string, to ids.Inode) (bool, error) {
	a, _, err := named(v, dir, name)
	return a.Ino == to, err
}

// attr returns the attributes of an inode, if it is there.
func attr(v meta.View, ino ids.Inode) (a meta.Attr, there bool, err error) {
	a, err = v.GetAttr(ino)
	if errs.Has(err, errs.NotFound) {
		return a, false, nil
	}
	return a, err == nil, err
}

// leave says which names are no more what they were, below a directory of then. What is deepest comes
// first: so all paths are still as they were then when it is their turn.
func (s *sender) leave(dir ids.Inode, path walkPath) error {
	if err := s.checkNesting(path); err != nil {
		return err
	}
	type name struct {
		meta.Dirent
		act act
	}
	for after, more := "", !s.skips(dir); more; {
		var names []name
		var gone []meta.Attr
		from := after
		err := s.look(func(then, now meta.View) error {
			names, gone = names[:0], gone[:0]
			ents, err := then.ReadDir(dir, from, pageNames)
			if err != nil {
				return err
			}
			if more = len(ents) == pageNames; more {
				after = ents[len(ents)-1].Name
			}
			whole, there := !s.touched(dir), true
			if !whole {
				if _, there, err = attr(now, dir); err != nil {
					return err
				}
			}
			for _, e := range ents {
				n := name{Dirent: e}
				if whole && s.unchanged(e) || s.src.Gaps.absentThen(e.Ino) {
					continue
				}
				was, err := then.GetAttr(e.Ino)
				if err != nil {
					return err
				}
				if was.Volume != 0 { // another one stands there
					if err := s.inTheWay(now, dir, e.Name, string(path), there); err != nil {
						return err
					}
					continue
				}
				is, lives, err := attr(now, e.Ino)
				if err != nil {
					return err
				}
				omitted := s.src.Gaps.absentNow(e.Ino)
				if lives = lives && !omitted; !lives && s.removed != nil {
					gone = append(gone, was)
				}
				stays := whole && !omitted
				if !whole && there && lives {
					if stays, err = leads(now, dir, e.Name, e.Ino); err != nil {
						return err
					}
				}
				switch {
				case stays && e.Mode != unix.S_IFDIR && is.Nlink > was.Nlink:
					n.act = actHold
				case stays:
				case lives:
					n.act = actTake
				case there: // else it goes with the directory
					n.act = actRemove
				}
				if n.act != 0 || e.Mode == unix.S_IFDIR {
					names = append(names, n)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		for i := range gone {
			s.removed(&gone[i])
		}
		for _, n := range names {
			p := path.child(n.Name)
			if n.Mode == unix.S_IFDIR {
				if err := s.leave(n.Ino, p); err != nil {
					return err
				}
			}
			if n.act == 0 {
				continue
			}
			st := step{Act: n.act, Path: string(p)}
			if n.act != actRemove {
				st.Number = uint64(n.Ino)
			}
			if err := s.out.step(st); err != nil {
				return err
			}
		}
	}
	return nil
}

// entry is a name of now.
type entry struct {
	meta.Dirent
	now    meta.Attr
	then   *meta.Attr // nil: the file is new
	placed bool       // the name led to it then too

	next  *entry   // in the same page of its directory
	ahead *newFile // see readAhead
}

// was fills in what the file was then.
func (e *entry) was(then meta.View) error {
	a, there, err := attr(then, e.Ino)
	if there {
		e.then = &a
	}
	return err
}

// emit writes what is new or different about one name.
func (s *sender) emit(e *entry, path string) error {
	if s.inspect != nil {
		return s.inspect(e, path)
	}
	if done, err := s.resumes(e, path); done {
		return err
	}
	if e.then != nil && !e.placed {
		if err := s.out.step(step{Act: actPut, Path: path, Number: uint64(e.Ino)}); err != nil {
			return err
		}
	}
	var err error
	switch {
	case e.then == nil:
		err = s.create(e, path)
	case e.then.Version != e.now.Version || path == "": // receiving changes the root's time
		err = s.change(e, path)
	case e.Mode == unix.S_IFDIR && s.src.Gaps.any(): // so does a gap that opens or closes in a directory
		err = s.change(e, path)
	}
	return wrapUnread(err, path)
}

// wrapUnread adds the file's name to an error of its content.
func wrapUnread(err error, path string) error {
	if errors.As(err, new(unread)) {
		failed := &errs.Error{Op: "read", Subject: strconv.Quote(path), Class: errs.ClassOf(err), Err: err}
		if IsDamage(failed) {
			failed.Remedy = "sudo unum fsck, which lists all files whose content is lost; remove or replace them, and send a new snapshot"
		}
		return failed
	}
	return err
}

// arrive says what a name leads to, and all below it. What is above comes first: so all paths
// are as they are now.
func (s *sender) arrive(e *entry, path walkPath) error {
	if omit, err := s.omits(e, path); omit || err != nil {
		return err
	}
	if err := s.emit(e, string(path)); err != nil || e.Mode != unix.S_IFDIR || s.skips(e.Ino) {
		return err
	}
	for after, more := "", true; more; {
		var names []entry
		from := after
		err := s.look(func(then, now meta.View) error {
			names = names[:0]
			ents, err := now.ReadDir(e.Ino, from, pageNames)
			if err != nil {
				return err
			}
			if more = len(ents) == pageNames; more {
				after = ents[len(ents)-1].Name
			}
			whole := e.then != nil && e.then.Version == e.now.Version
			for _, d := range ents {
				n := entry{Dirent: d, placed: whole}
				if whole && s.unchanged(d) || s.src.Gaps.absentNow(d.Ino) {
					continue
				}
				if n.now, err = now.GetAttr(d.Ino); err != nil {
					return err
				}
				if n.now.Volume != 0 { // another one stands there
					continue
				}
				if s.since != nil && !s.src.Gaps.absentThen(d.Ino) {
					if err := n.was(then); err != nil {
						return err
					}
				}
				if e.then != nil && n.then != nil && !whole {
					if n.placed, err = leads(then, e.Ino, d.Name, d.Ino); err != nil {
						return err
					}
				}
				names = append(names, n)
			}
			return nil
		})
		if err != nil {
			return err
		}
		for i := 1; i < len(names); i++ {
			names[i-1].next = &names[i]
		}
		for i := range names {
			if err := s.arrive(&names[i], path.child(names[i].Name)); err != nil {
				return err
			}
			names[i].ahead = nil
		}
	}
	return nil
}
