package archive

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/idmapfs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// anywhere stands for no volume, but any directory: in tests.
const anywhere = ids.MaxVolume + 1

const (
	// copySize is how many bytes of a file are written at a time.
	copySize = 1 << 20
	// maxAttrs bounds the names of a file's extended attributes, in bytes: the kernel's own limit.
	maxAttrs = 64 << 10
)

// DaemonDirs are the directories in the root of the shared file system that daemons create and write unasked.
var DaemonDirs = []string{".agents", ".notices"}

// Target is a volume that is being changed by backups.
type Target struct {
	// Owners translates the tree's numbers of users and groups, which a backup has, to this machine's.
	Owners idmap.Way
	// Outline, if set, gets a record of what Apply does, for Unexplained.
	Outline io.Writer
	// Spare, if set, selects paths that are not removed. Unexplained ignores them.
	Spare func(path string) bool
	// Live lists directories in the volume's root that others keep writing. The files in them are neither removed nor
	// overwritten, although missing ones are added. Unexplained ignores them too. Their writers must not rename files.
	Live []string

	root   *os.File
	mark   *os.File // see marker.go; nil while there is none
	name   string   // of the mark
	lock   *os.File
	before []string // marks of earlier receivers that were interrupted
}

// Open takes a volume, whose root is at dir, for a backup. Busy: somebody else has it, or something else is
// at dir by now, which others may have put there.
func Open(dir string, v ids.Volume) (*Target, error) {
	root, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	t := &Target{root: root}
	st, err := t.fd().Stat()
	if err != nil {
		return nil, errors.Join(err, t.Close())
	}
	if v != anywhere && ids.Inode(st.Ino).Shown() != v.Root() {
		return nil, errors.Join(errs.E(errs.Busy, "open", dir, "the volume's root directory no longer exists").WithRemedy("run the command again"), t.Close())
	}
	if err := t.look(); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	return t, nil
}

// Cut reports whether an earlier backup was cut off here, and what there is may be neither that nor what was
// there before.
func (t *Target) Cut() bool { return len(t.before) > 0 }

// Empty reports whether nothing is there but what others says, and what was left of backups that were
// cut off.
func (t *Target) Empty(others func(name string) bool) (bool, error) {
	names, err := t.names()
	return !slices.ContainsFunc(names, func(n string) bool { return !slices.Contains(t.before, n) && !others(n) }), err
}

// Wipe removes everything but what others says.
func (t *Target) Wipe(others func(name string) bool) error {
	names, err := t.names()
	for _, n := range names {
		if err == nil && !others(n) {
			err = errs.Wrap(removeAll(t.fd(), n), "remove", strconv.Quote(n))
		}
	}
	return err
}

func (t *Target) names() ([]string, error) { return t.fd().Names() }

func (t *Target) fd() beneath.Handle { return beneath.Handle(t.root.Fd()) }

// Close lets the volume go.
func (t *Target) Close() error {
	var err error
	for _, f := range []*os.File{t.lock, t.mark, t.root} {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	t.lock, t.mark = nil, nil
	return err
}

// Apply makes the volume what the backup says, whose head was read. A whole one needs an empty volume, and
// changes nothing before it is there to its end. One of what has changed needs the volume as it was in the
// snapshot that it begins at; an error leaves it between the two.
func (t *Target) Apply(ctx context.Context, r *Reader, h *Head) error {
	if err := t.begin(); err != nil {
		return err
	}
	a := &applier{spare: t.Spare, live: t.Live, ctx: ctx, owners: t.Owners, r: r, content: r, mark: beneath.Handle(t.mark.Fd()), base: t.fd()}
	if t.Outline != nil {
		a.outline = &outline{w: t.Outline, content: h.Since != nil}
		for _, name := range t.Live {
			a.outline.add(outlineEntry{Ignore: name})
		}
	}
	if h.Since == nil {
		if err := a.mark.Mkdir(nameFiles, 0o700); err != nil {
			return err
		}
		fd, err := a.mark.Open(nameFiles, unix.O_DIRECTORY, 0)
		if err != nil {
			return err
		}
		defer fd.Close()
		a.base = fd
	} else {
		a.vacate = t.vacate
	}
	err := a.all()
	switch errs.ClassOf(err) {
	case errs.NotFound, errs.Exists, errs.NotDir, errs.IsDir, errs.NotEmpty, errs.Invalid, errs.TooLong, errs.Loop, errs.Corrupt:
		if serr := r.Skip(); errs.Has(serr, errs.Corrupt) { // the true cause, which its end tells
			err = serr
		} else if errors.Is(err, errBad) {
			err = r.damaged()
		}
	}
	err = errors.Join(err, a.close())
	if err != nil {
		return err
	}
	if h.Since == nil {
		if err := t.moveUp(a.base); err != nil {
			return err
		}
	}
	if err := t.end(); err != nil {
		return err
	}
	if a.top == nil {
		return nil
	}
	if a.outline.file(a.top); a.outline != nil && a.outline.err != nil {
		return a.outline.err
	}
	return errs.Wrap(a.set(t.fd(), a.top), "set attributes of", t.root.Name())
}

// end removes the marks, because the volume is no longer being changed.
func (t *Target) end() error {
	if err := errors.Join(t.lock.Close(), t.mark.Close()); err != nil {
		return err
	}
	t.lock, t.mark = nil, nil
	return t.Clear()
}

// moveUp puts a whole backup in its place.
func (t *Target) moveUp(from beneath.Handle) error {
	names, err := from.Names()
	if err != nil {
		return err
	}
	if err := t.unmark(t.before); err != nil {
		return err
	}
	for _, n := range names {
		if err := t.vacate(n); err != nil {
			return err
		}
	}
	there, err := t.names()
	if err != nil {
		return err
	}
	for _, n := range names {
		if slices.Contains(there, n) {
			return errs.E(errs.Exists, "move into place", strconv.Quote(n), "another file now has that name")
		}
	}
	for _, n := range names {
		if err := moveDir(from, n, t.fd(), n); err != nil {
			return errs.Wrap(err, "move into place", strconv.Quote(n))
		}
	}
	return nil
}

// applier does what a backup says.
type applier struct {
	spare   func(path string) bool
	live    []string
	ctx     context.Context
	r       *Reader
	content io.Reader      // of the file that put is given
	mark    beneath.Handle // the directory where files are that have no name at the moment
	base    beneath.Handle // the directory in which paths begin
	top     *File
	buf     []byte

	outline *outline
	annex   *os.File // see images.go
	owners  idmap.Way
	vacate  func(name string) error // frees a name in base; nil if the mark is not there

	// The directories that lead to the last path, open, with the attributes that they get when
	// the next path leads elsewhere: whatever is done in them changes their time.
	names []string
	dirs  []beneath.Handle
	later []*File

	file *os.File // that was changed last
	its  *File
	kept bool // the last file is in a live directory, so its content is dropped
}

// isLive reports whether a path is in a directory of Target.Live, or is that directory.
func (a *applier) isLive(p string) bool {
	top, _, _ := strings.Cut(p, "/")
	return slices.Contains(a.live, top)
}

// keeps sets and returns a.kept for a file that the backup describes.
func (a *applier) keeps(f *File, dir beneath.Handle, name string) bool {
	if a.kept = a.isLive(f.Path); a.kept {
		_, err := dir.Lstat(name)
		a.kept = err == nil
	}
	return a.kept
}

func (a *applier) all() error {
	for a.r.open {
		if a.ctx.Err() != nil {
			return context.Cause(a.ctx)
		}
		it, err := a.r.next()
		if err != nil {
			return err
		}
		if it.file != nil {
			if err := a.put(&it); err != nil {
				return errs.Wrap(err, "write", strconv.Quote(it.file.Path))
			}
			continue
		}
		for i := range it.note.Steps {
			s := &it.note.Steps[i]
			if err := a.step(s); err != nil {
				p := s.Path
				if s.File != nil {
					p = s.File.Path
				} else if a.its != nil && p == "" {
					p = a.its.Path
				}
				return errs.Wrap(err, "change", strconv.Quote(p))
			}
		}
	}
	if err := a.finish(); err != nil {
		return err
	}
	return cmp.Or(a.ascend(0), a.removeAnnex())
}

// close frees what is open, whatever has happened.
func (a *applier) close() error {
	var err error
	if a.file != nil {
		err = a.file.Close()
	}
	if a.annex != nil {
		a.annex.Close()
	}
	for _, d := range a.dirs {
		d.Close()
	}
	a.file, a.dirs = nil, nil
	return err
}

// ascend leaves the directories below the first n.
func (a *applier) ascend(n int) error {
	for i := len(a.dirs) - 1; i >= n; i-- {
		var err error
		if f := a.later[i]; f != nil {
			err = errs.Wrap(a.set(a.dirs[i], f), "set attributes of", strconv.Quote(f.Path))
		}
		err = errors.Join(err, a.dirs[i].Close())
		a.dirs, a.names, a.later = a.dirs[:i], a.names[:i], a.later[:i]
		if err != nil {
			return err
		}
	}
	return nil
}

// split checks a path.
func split(p string) (names []string, err error) {
	if p == "" {
		return nil, nil
	}
	names = strings.Split(p, "/")
	for _, n := range names {
		if n == "" || n == "." || n == ".." || strings.Contains(n, "\x00") {
			return nil, errBad
		}
	}
	return names, nil
}

// parent returns the directory in which a path ends, open until the next path, and the last name.
func (a *applier) parent(p string) (beneath.Handle, string, error) {
	names, err := split(p)
	if err != nil || len(names) == 0 {
		return 0, "", errors.Join(errBad, err)
	}
	if a.vacate != nil {
		if err := a.vacate(names[0]); err != nil {
			return 0, "", err
		}
	}
	last := len(names) - 1
	n := 0
	for n < min(last, len(a.names)) && a.names[n] == names[n] {
		n++
	}
	if err := a.ascend(n); err != nil {
		return 0, "", err
	}
	dir := a.base
	if n > 0 {
		dir = a.dirs[n-1]
	}
	for _, name := range names[n:last] {
		fd, err := openSubdir(dir, name)
		if err != nil {
			return 0, "", err
		}
		a.names, a.dirs, a.later = append(a.names, name), append(a.dirs, fd), append(a.later, nil)
		dir = fd
	}
	return dir, names[last], nil
}

// put makes or replaces a file.
func (a *applier) put(it *item) error {
	f := it.file
	if f.Path == "" {
		if f.kind() != unix.S_IFDIR {
			return errBad
		}
		a.top = f // the root also separates notes, so more pieces of a.file may follow
		return nil
	}
	if err := a.finish(); err != nil {
		return err
	}
	a.outline.file(f)
	dir, name, err := a.parent(f.Path)
	if err != nil {
		return err
	}
	switch {
	case a.keeps(f, dir, name):
		return nil
	case f.link != "":
		return a.link(f.link, dir, name)
	case f.kind() == unix.S_IFDIR:
		if err := dir.Mkdir(name, 0o700); err != nil && err != unix.EEXIST {
			return err
		}
		fd, err := openSubdir(dir, name)
		if err == errOther && a.mark.Mkdir(nameNew, 0o700) == nil && moveDir(a.mark, nameNew, dir, name) == nil { // it was the list of snapshots
			fd, err = openSubdir(dir, name)
		}
		if err != nil {
			return err
		}
		a.names, a.dirs, a.later = append(a.names, name), append(a.dirs, fd), append(a.later, f)
		return nil
	case f.kind() != unix.S_IFREG:
		return a.make(f, dir, name)
	}
	fd, err := dir.Create(name)
	if err == unix.EEXIST {
		fd, err = dir.OpenRegular(name, unix.O_TRUNC)
	}
	if err != nil {
		return err
	}
	a.file, a.its = fd.OSFile(f.Path), f
	end := uint64(0)
	for _, p := range it.parts {
		if err := a.copy(int64(p.off), int64(p.len)); err != nil {
			return err
		}
		end = p.off + p.len
	}
	if end < f.Size || len(it.parts) > 0 && it.parts[len(it.parts)-1].len == 0 { // it ends with a hole
		if err := a.file.Truncate(int64(f.Size)); err != nil {
			return err
		}
	}
	return a.finish()
}

// copy writes what the backup has of the file from off on.
func (a *applier) copy(off, n int64) error {
	if a.buf == nil {
		a.buf = make([]byte, copySize)
	}
	for n > 0 {
		if a.ctx.Err() != nil {
			return context.Cause(a.ctx)
		}
		b := a.buf[:min(n, copySize)]
		if _, err := io.ReadFull(a.content, b); err != nil {
			return err
		}
		if _, err := a.file.WriteAt(b, off); err != nil {
			return err
		}
		a.outline.step(step{Act: actData, Off: uint64(off), Data: b})
		off, n = off+int64(len(b)), n-int64(len(b))
	}
	return nil
}

// finish ends the changes of a file's content.
func (a *applier) finish() error {
	if a.file == nil {
		return nil
	}
	f, its := a.file, a.its
	a.file, a.its = nil, nil
	err := a.set(beneath.Handle(f.Fd()), its)
	return errs.Wrap(errors.Join(err, f.Close()), "write", strconv.Quote(its.Path))
}

// link gives a file a further name.
func (a *applier) link(from string, dir beneath.Handle, name string) error {
	names, err := split(path.Dir(from))
	if path.Dir(from) == "." {
		names, err = nil, nil
	}
	if err != nil {
		return err
	}
	src := a.base
	for _, n := range names { // mostly few, and not those that are open
		fd, err := openSubdir(src, n)
		if err != nil {
			return err
		}
		defer fd.Close()
		src = fd
	}
	return src.Link(path.Base(from), dir, name)
}

// make makes what has no content.
func (a *applier) make(f *File, dir beneath.Handle, name string) error {
	var err error
	if f.kind() == unix.S_IFLNK {
		err = dir.Symlink(f.Target, name)
	} else {
		err = dir.Mknod(name, f.kind()|0o600, int(f.Rdev))
	}
	if err != nil {
		return err
	}
	return a.setAt(dir, name, f)
}

// setAt sets the attributes of a file of whatever kind.
func (a *applier) setAt(dir beneath.Handle, name string, f *File) error {
	fd, err := dir.Open(name, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	return errors.Join(a.set(fd, f), fd.Close())
}

// local returns the file with the numbers that this machine has for users and groups.
func (f File) local(w idmap.Way) *File {
	f.Uid, f.Gid, f.Xattrs = w.Of(idmap.User, f.Uid), w.Of(idmap.Group, f.Gid), slices.Clone(f.Xattrs)
	for i, x := range f.Xattrs {
		f.Xattrs[i].Value = idmapfs.Xattr(w, x.Name, x.Value)
	}
	return &f
}

// set sets all attributes of an open file. Each may change those before it: so the order matters.
func (a *applier) set(fd beneath.Handle, f *File) error {
	st, err := fd.Stat()
	if err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT != f.kind() {
		return errs.E(errs.Busy, "", "", "the file was replaced by one of another type")
	}
	f = f.local(a.owners)
	own := st.Uid != f.Uid || st.Gid != f.Gid
	if own {
		if err := fd.Chown(int(f.Uid), int(f.Gid)); err != nil {
			return err
		}
	}
	if f.kind() != unix.S_IFLNK && (own || st.Mode != f.Mode) {
		if err := fd.Chmod(f.Mode & 0o7777); err != nil {
			return err
		}
	}
	if err := setXattrs(fd, f.Xattrs); err != nil {
		return err
	}
	return fd.SetTimes(unix.NsecToTimespec(f.Atime), unix.NsecToTimespec(f.Mtime))
}

func setXattrs(fd beneath.Handle, want []Xattr) error {
	n, err := unix.Listxattr(fd.ProcPath(), nil)
	if err != nil && err != unix.ENOTSUP {
		return err
	}
	if n > 0 {
		b := make([]byte, maxAttrs)
		if n, err = unix.Listxattr(fd.ProcPath(), b); err != nil {
			return err
		}
		for name := range strings.SplitSeq(strings.TrimSuffix(string(b[:n]), "\x00"), "\x00") {
			if !slices.ContainsFunc(want, func(x Xattr) bool { return x.Name == name }) {
				if err := fd.RemoveXattr(name); err != nil && err != unix.ENODATA {
					return errs.Wrap(err, "remove attribute", name)
				}
			}
		}
	}
	for _, x := range want {
		if err := fd.SetXattr(x.Name, x.Value); err != nil {
			return errs.Wrap(err, "set attribute", x.Name)
		}
	}
	return nil
}

// step does one step.
func (a *applier) step(s *step) error {
	spared := s.Act == actRemove && (a.isLive(s.Path) || a.spare != nil && a.spare(s.Path))
	if spared {
		a.outline.add(outlineEntry{Ignore: s.Path})
	} else {
		a.outline.step(*s)
	}
	if s.Act == actData || s.Act == actHole {
		if a.kept {
			return nil
		}
		if a.file == nil || s.Off > a.its.Size || max(s.Len, uint64(len(s.Data))) > a.its.Size-s.Off {
			return errBad
		}
		if s.Act == actData {
			_, err := a.file.WriteAt(s.Data, int64(s.Off))
			return err
		}
		if s.Off+s.Len == a.its.Size { // at the end of a file this leaves no zeros
			return errors.Join(a.file.Truncate(int64(s.Off)), a.file.Truncate(int64(a.its.Size)))
		}
		return unix.Fallocate(int(a.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(s.Off), int64(s.Len))
	}
	if err := a.finish(); err != nil {
		return err
	}
	p := s.Path
	if (s.Act == actChange || s.Act == actMake) && s.File != nil {
		p = s.File.Path
	}
	dir, name, err := a.parent(p)
	if err != nil {
		return err
	}
	if s.File != nil && a.keeps(s.File, dir, name) {
		return nil
	}
	number := strconv.FormatUint(s.Number, 10)
	switch s.Act {
	case actRemove:
		if spared {
			return nil
		}
		return removeAll(dir, name)
	case actTake:
		err := dir.Rename(name, a.mark, number)
		if err == unix.EXDEV {
			return a.takeImage(dir, name, number)
		}
		if err == unix.EEXIST { // by another of its names
			err = dir.Unlink(name)
		}
		return err
	case actHold:
		if err := dir.Link(name, a.mark, number); err != unix.EEXIST {
			return err
		}
		return nil
	case actPut:
		st, err := a.mark.Lstat(number)
		if err == unix.ENOENT && a.annex != nil {
			return beneath.Handle(a.annex.Fd()).Rename(number, dir, name)
		} else if err != nil {
			return err
		}
		if st.Mode&unix.S_IFMT == unix.S_IFDIR {
			return moveDir(a.mark, number, dir, name)
		}
		return a.mark.Link(number, dir, name)
	case actMake:
		if s.File == nil || s.File.kind() != unix.S_IFSOCK {
			return errBad
		}
		return a.make(s.File, dir, name)
	case actChange:
		if s.File == nil {
			return errBad
		}
		if s.File.kind() != unix.S_IFREG {
			return a.setAt(dir, name, s.File)
		}
		fd, err := dir.OpenRegular(name, 0)
		if err != nil {
			return err
		}
		a.file, a.its = fd.OSFile(s.File.Path), s.File
		return a.file.Truncate(int64(s.File.Size))
	}
	return errs.E(errs.NotSupported, "", "", "the backup contains step type %d, which this version of unum does not support", s.Act).WithRemedy("upgrade unum")
}
