package archive

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// Selection is a file or directory tree in a full backup and its increments.
type Selection struct {
	Archives int
	Open     func(i int) (io.ReadCloser, error) // may be called several times for each
	Path     string                             // in the last archive's snapshot
	At       string                             // its place within the result; "" for the first selection
}

// Extract restores selections as the new file or directory to, an absolute path without symbolic links.
// It writes only what is selected, and the result appears only when every checksum has matched.
// After damage it keeps what it has read under another name, because there may be no other copy.
// Its memory grows with the renames, removals and hard links in a chain.
func Extract(ctx context.Context, to string, owners idmap.Way, selections ...Selection) (err error) {
	dir, name := path.Split(to)
	fd, err := unix.Openat2(unix.AT_FDCWD, dir, &unix.OpenHow{Flags: unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err == unix.ELOOP { // the link's owner would choose where root writes
		return errs.E(errs.Loop, "open", dir, "the path contains a symbolic link")
	} else if err != nil {
		return errs.Wrap(err, "open", dir)
	}
	parent := beneath.Handle(fd)
	defer parent.Close()
	if _, err := os.Lstat(to); err == nil {
		return errs.E(errs.Exists, "", "", "%q already exists", to)
	}
	staging := "unum-restore.unfinished-" + rand.Text()[:8]
	stage, err := privateDir(parent, staging)
	if err != nil {
		return errs.Wrap(err, "create a directory in", dir)
	}
	defer stage.Close()
	salvaged := false
	defer func() {
		if !salvaged {
			err = errors.Join(err, removeAll(parent, staging), unix.Fsync(fd))
		}
	}()
	for i, s := range selections {
		x := extraction{Selection: s, ctx: ctx, owners: owners, stage: stage}
		err := x.run()
		if salvaged = (x.found || i > 0) && (errs.Has(err, errs.Corrupt) || errs.Has(err, errs.NotSupported)); salvaged {
			return errs.E(errs.ClassOf(err), "", "", "%s; what was read until then, perhaps incomplete or outdated, is in %q", errs.Line(err), path.Join(dir, staging, nameFiles))
		} else if err != nil {
			return err
		}
	}
	if err := unix.Syncfs(int(stage)); err != nil {
		return errs.Wrap(err, "sync", dir)
	}
	err = stage.Rename(nameFiles, parent, name)
	if _, absent := os.Lstat(to); err == unix.EINVAL && absent != nil { // NFS has no exclusive rename
		err = stage.RenameOver(nameFiles, parent, name)
	}
	return errs.Wrap(err, "create", strconv.Quote(to))
}

// privateDir creates and opens a directory that nobody else can enter, even if its parent is someone else's.
func privateDir(parent beneath.Handle, name string) (beneath.Handle, error) {
	if err := parent.Mkdir(name, 0o700); err != nil {
		return -1, err
	}
	fd, err := parent.Open(name, unix.O_DIRECTORY, 0)
	if err != nil {
		return -1, err
	}
	if st, err := fd.Stat(); err != nil || int(st.Uid) != os.Geteuid() || !markMode(st.Mode) {
		fd.Close()
		_ = parent.Rmdir(name) // fails if it is another's, with files
		return -1, errs.E(errs.Permission, "", "", "the file system does not keep owners and modes, or the directory was replaced")
	}
	return fd, nil
}

// errLinked says that a wanted file has several names in the full archive.
var errLinked = errors.New("hard link")

// extraction restores one selection below the staging directory.
type extraction struct {
	Selection
	ctx    context.Context
	owners idmap.Way
	stage  beneath.Handle

	names    *history
	out      *applier
	found    bool
	skipping bool // the pieces that follow belong to a file that is not wanted
}

// run first assumes that no hard link of the full archive matters, which saves reading it twice.
func (x *extraction) run() error {
	top := path.Join(nameFiles, x.At)
	x.out = &applier{ctx: x.ctx, owners: x.owners, mark: x.stage, base: x.stage}
	defer x.out.close()
	if err := x.attempt(top, 1); !errors.Is(err, errLinked) {
		return err
	}
	if err := x.out.step(&step{Act: actRemove, Path: top}); err != nil {
		return err
	}
	return x.attempt(top, 0)
}

// attempt records the history of the archives from first on, and then extracts from all of them.
func (x *extraction) attempt(top string, first int) error {
	x.names, x.found = new(history), false
	for i := first; i < x.Archives; i++ {
		x.names.held = map[uint64]*node{}
		if err := x.each(i, x.names.record); err != nil {
			return err
		}
	}
	wanted, err := x.names.at(x.Path).want(top, nil)
	if err != nil {
		return err
	}
	x.names.rewind()
	for _, n := range wanted { // a file may be older than the directory in which it ends up
		if len(n.children) > 0 {
			f := &File{Path: n.paths[0], Mode: unix.S_IFDIR | 0o700}
			if err := x.out.put(&item{file: f}); err != nil {
				return err
			}
		}
	}
	for i := range x.Archives {
		if err := x.each(i, func(it *item) error { return x.apply(it, i >= first) }); err != nil {
			return err
		}
		if err := errors.Join(x.out.finish(), x.out.ascend(0)); err != nil {
			return err
		}
	}
	if !x.found {
		return errs.E(errs.NotFound, "", "", "the backup has no such file")
	}
	return x.complete(wanted)
}

// each calls f with the items of an archive.
func (x *extraction) each(i int, f func(*item) error) error {
	in, err := x.Open(i)
	if err != nil {
		return err
	}
	defer in.Close()
	r := NewReader(in)
	x.out.r = r
	_, err = r.Next()
	for err == nil && r.open {
		if x.ctx.Err() != nil {
			return context.Cause(x.ctx)
		}
		var it item
		if it, err = r.next(); err == nil {
			err = f(&it)
		}
	}
	return err
}

// apply writes what is wanted of an item. recorded says whether the history has its moves.
func (x *extraction) apply(it *item, recorded bool) error {
	switch f := it.file; {
	case f == nil:
	case f.link != "":
		return x.move(recorded, f.Path, f.link)
	default:
		if name := f.Path; x.redirect(f) {
			return errs.Wrap(x.out.put(it), "restore", strconv.Quote(path.Base(name)))
		}
	}
	for _, s := range it.note.Steps {
		var err error
		switch s.Act {
		case actHold:
			if !recorded {
				err = x.move(false, s.Path)
			}
		case actRemove, actTake, actPut:
			err = x.move(recorded, s.Path)
		default:
			if s.Act != actData && s.Act != actHole {
				x.skipping = s.File != nil && !x.redirect(s.File)
			}
			if !x.skipping {
				err = x.out.step(&s)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// move follows a change of names. One that was not recorded must not involve a wanted file.
func (x *extraction) move(recorded bool, paths ...string) error {
	if recorded {
		return x.names.advance()
	}
	for _, p := range paths {
		if final, _ := x.names.final(p); final != "" {
			return errLinked
		}
	}
	return nil
}

// redirect gives a file its final path, and reports whether to write it.
func (x *extraction) redirect(f *File) bool {
	final, n := x.names.final(f.Path)
	if final == "" {
		return false
	}
	separator := f.Path == "" && n.attrs != nil // the root is repeated between the pieces of a file
	if f.Path, x.found = final, true; n != nil && f.kind() == unix.S_IFDIR {
		n.attrs = f
	}
	return !separator
}

// complete adds further names of files, and then sets the attributes of directories that were written out of order.
func (x *extraction) complete(wanted []*node) error {
	var files []*File
	for _, n := range wanted {
		for _, p := range n.paths[1:] {
			files = append(files, &File{Path: p, link: n.paths[0]})
		}
	}
	for _, n := range slices.Backward(wanted) {
		if n.attrs != nil {
			files = append(files, n.attrs)
		}
	}
	for _, f := range files {
		if err := x.out.put(&item{file: f}); err != nil {
			return errs.Wrap(err, "write", strconv.Quote(path.Base(f.Path)))
		}
	}
	return x.out.ascend(0)
}
