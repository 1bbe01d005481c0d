package archive

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
)

const (
	// saveEvery is how much of an Update's work a crash can undo.
	saveEvery = 30 * time.Second
	// maxSavedPath bounds the bytes of Position.Path. Deeper files are repeated after an interruption.
	maxSavedPath = 4096
)

// Update applies one stream inside the daemon, to a volume that nobody else reads or writes. Unlike a Target, it can
// continue after an interruption at any point, because each step after the saved Position can be repeated.
type Update struct {
	Files  *inproc.Tree
	Volume ids.Volume
	// Aside names the directory in the root for files between two names. All attempts use the same one, which the stream's
	// author must not know.
	Aside string
	// At is Source.From of the stream.
	At Position
	// Save makes all changes durable, and then stores the position.
	Save func(Position) error
	// Foreign removes whatever would grant privileges: set-ID bits, device numbers and most extended attributes.
	Foreign bool

	ctx     context.Context
	r       *Reader
	buf     []byte
	saved   time.Time
	removed bool      // names have been removed since the last save
	dirs    []openDir // from the root to the last path
	file    *inproc.File
	its     *File
}

// openDir gets its attributes when the walk leaves it, because each new name changes its time.
type openDir struct {
	name  string
	ino   ids.Inode
	attrs *File
}

// Apply applies the stream whose head has been read. A full one replaces all files. The caller makes the result durable.
func (u *Update) Apply(ctx context.Context, r *Reader, h *Head) (err error) {
	root, began := u.Volume.Root(), u.At
	u.ctx, u.r, u.saved, u.dirs = ctx, r, time.Now(), []openDir{{ino: root}}
	if h.Since == nil && u.At.Path == "" {
		err = u.Files.Empty(ctx, root, updateRemoval)
	}
	for err == nil && r.open {
		err = cmp.Or(u.next(), context.Cause(ctx))
	}
	if err == nil {
		err = cmp.Or(u.finish(), u.ascend(1))
	}
	if err != nil {
		if u.file != nil {
			u.file.Close()
		}
		if u.At != began {
			_ = u.save() // otherwise the next attempt repeats more
		}
		return err
	}
	if _, err = u.lookup(root, u.Aside); err == nil {
		if err = u.save(); err == nil { // the new names must outlast those that are aside
			err = u.Files.RemoveAll(u.ctx, root, u.Aside, updateRemoval)
		}
	}
	return cmp.Or(unless(errs.NotFound, err), u.ascend(0))
}

// unless drops an error of one class.
func unless(c errs.Class, err error) error {
	if errs.Has(err, c) {
		return nil
	}
	return err
}

func (u *Update) next() error {
	it, err := u.r.next()
	if err == nil && it.file != nil {
		return wrapPath(u.put(it.file, it.parts), it.file.Path)
	}
	for i := 0; err == nil && i < len(it.note.Steps); i++ {
		s := &it.note.Steps[i]
		err = wrapPath(u.step(s), cmp.Or(s.Path, u.At.Path))
	}
	return err
}

func wrapPath(err error, path string) error {
	if err == nil {
		return nil
	}
	return errs.Wrap(err, "update", fmt.Sprintf("%.200q", path))
}

func (u *Update) save() error {
	err := u.Save(u.At)
	u.saved, u.removed = time.Now(), false
	return err
}

// reach advances the position. It saves it before the first new name, which a repeated removal could hit.
func (u *Update) reach(path string, off uint64) error {
	if len(path) > maxSavedPath { // an ancestor precedes it
		path, off = path[:max(1, strings.LastIndexByte(path[:maxSavedPath], '/'))], 0
	}
	if cmp.Or(walkOrder(path, u.At.Path), cmp.Compare(off, u.At.Off)) > 0 {
		u.At = Position{path, off}
	}
	if u.removed || time.Since(u.saved) >= saveEvery {
		return u.save()
	}
	return nil
}

// parent finishes what precedes a path, and returns the path's directory and last name.
func (u *Update) parent(path string) (dir ids.Inode, name string, err error) {
	names, err := split(path)
	if err != nil || len(names) == 0 || len(names) > maxDepth {
		return 0, "", errBad
	}
	n, last := 0, len(names)-1
	for n < min(last, len(u.dirs)-1) && u.dirs[n+1].name == names[n] {
		n++
	}
	if err := cmp.Or(u.finish(), u.ascend(n+1)); err != nil {
		return 0, "", err
	}
	for dir = u.dirs[n].ino; n < last; n++ {
		a, err := u.lookup(dir, names[n])
		if err != nil {
			return 0, "", err
		}
		dir, u.dirs = a.Ino, append(u.dirs, openDir{name: strings.Clone(names[n]), ino: a.Ino})
	}
	return dir, names[last], nil
}

// ascend leaves all directories but the first n.
func (u *Update) ascend(n int) error {
	for len(u.dirs) > n {
		d := u.dirs[len(u.dirs)-1]
		if u.dirs = u.dirs[:len(u.dirs)-1]; d.attrs != nil {
			if err := u.setAttrs(d.ino, d.attrs); err != nil {
				return err
			}
		}
	}
	return nil
}

// enter is parent for a name of the new state.
func (u *Update) enter(path string) (dir ids.Inode, name string, err error) {
	if dir, name, err = u.parent(path); err == nil {
		err = u.reach(path, 0)
	}
	return dir, name, err
}

// put creates a file, or replaces what an earlier attempt has made of it.
func (u *Update) put(f *File, parts []part) error {
	if u.disarm(f); f.Path == "" { // the root also separates notes, so more pieces of u.file may follow
		u.dirs[0].attrs = f
		return nil
	}
	if u.its != nil && f.kind() == unix.S_IFDIR && strings.HasPrefix(u.its.Path, f.Path+"/") { // so does its directory
		return nil
	}
	dir, name, err := u.enter(f.Path)
	if err != nil {
		return err
	}
	if f.link != "" {
		return u.link(f.link, dir, name)
	}
	a, err := u.make(dir, name, f)
	switch {
	case err != nil:
		return err
	case f.kind() == unix.S_IFDIR:
		attrs := *f
		attrs.Path = "" // the paths of a deep tree would take quadratic memory
		u.dirs = append(u.dirs, openDir{strings.Clone(name), a.Ino, &attrs})
		return nil
	case f.kind() != unix.S_IFREG:
		return u.setAttrs(a.Ino, f)
	}
	err = u.open(a, f, 0)
	for i := 0; err == nil && i < len(parts); i++ {
		err = u.copy(parts[i])
	}
	return err
}

func (u *Update) copy(p part) error {
	if u.buf == nil {
		u.buf = make([]byte, copySize)
	}
	for off, end := p.off, p.off+p.len; off < end; off += copySize {
		b := u.buf[:min(end-off, copySize)]
		if _, err := io.ReadFull(u.r, b); err != nil {
			return err
		}
		if err := u.write(b, off); err != nil {
			return err
		}
	}
	return nil
}

func (u *Update) write(b []byte, off uint64) error {
	if err := u.file.WriteAt(u.ctx, b, int64(off)); err != nil {
		return err
	}
	return u.reach(u.its.Path, off+uint64(len(b)))
}

func (u *Update) step(s *step) error {
	switch {
	case s.Act == actRemove, s.Act == actTake, s.Act == actHold:
		u.removed = u.At.Path == ""
		return unless(errs.NotFound, u.leave(s)) // an earlier attempt has come further
	case s.Act == actPut:
		return u.putBack(s)
	case s.Act == actMake && s.File != nil && s.File.kind() == unix.S_IFSOCK:
		return u.put(s.File, nil)
	case s.Act == actChange && s.File != nil:
		return u.change(s.File)
	case s.Act != actData && s.Act != actHole, u.file == nil, s.Off > u.its.Size, max(s.Len, uint64(len(s.Data))) > u.its.Size-s.Off:
		return errBad
	case s.Act == actData:
		return u.write(s.Data, s.Off)
	}
	return u.file.Fallocate(u.ctx, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(s.Off), int64(s.Len))
}

// leave removes a name of the old state, or sets its file aside.
func (u *Update) leave(s *step) error {
	dir, name, err := u.parent(s.Path)
	if err != nil {
		return err
	}
	if s.Act == actRemove {
		return u.Files.RemoveAll(u.ctx, dir, name, updateRemoval)
	}
	a, err := u.lookup(dir, name)
	if err != nil {
		return err
	}
	aside, err := u.make(u.Volume.Root(), u.Aside, &File{Mode: unix.S_IFDIR | 0o700})
	if err != nil {
		return err
	}
	number := strconv.FormatUint(s.Number, 10)
	if s.Act == actHold {
		return unless(errs.Exists, u.Files.Link(u.ctx, a.Ino, aside.Ino, number))
	}
	if _, err = u.lookup(aside.Ino, number); err == nil { // by another of its names
		return u.Files.Remove(u.ctx, dir, name)
	} else if !errs.Has(err, errs.NotFound) {
		return err
	}
	return u.Files.Rename(u.ctx, dir, name, aside.Ino, number)
}

// putBack names a file that was moved to Aside.
func (u *Update) putBack(s *step) error {
	dir, name, err := u.enter(s.Path)
	if err != nil {
		return err
	}
	if _, err = u.lookup(dir, name); !errs.Has(err, errs.NotFound) {
		return err
	}
	number := strconv.FormatUint(s.Number, 10)
	a, err := u.walk(u.Aside + "/" + number)
	if err != nil {
		return err
	}
	if a.Mode&unix.S_IFMT != unix.S_IFDIR {
		return u.Files.Link(u.ctx, a.Ino, dir, name)
	}
	aside, err := u.walk(u.Aside)
	if err != nil {
		return err
	}
	return u.Files.Rename(u.ctx, aside.Ino, number, dir, name)
}

func (u *Update) change(f *File) error {
	dir, name, err := u.enter(f.Path)
	if err != nil {
		return err
	}
	u.disarm(f)
	switch a, err := u.lookup(dir, name); {
	case err != nil:
		return err
	case a.Mode&unix.S_IFMT != f.kind():
		return errBad
	case f.kind() == unix.S_IFREG:
		return u.open(a, f, f.Size)
	default:
		return u.setAttrs(a.Ino, f)
	}
}
