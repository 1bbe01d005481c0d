package archive

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// Extract restores selections as the new file or directory to, an absolute path without symbolic links.
// It reads and writes only what is selected, and the result appears only when it is finished. The result lacks the
// files that damage has touched, which Extract returns. Its memory grows with the renames, removals and hard links in a chain.
func Extract(ctx context.Context, to string, owners idmap.Way, selections ...Selection) (lost []Loss, err error) {
	dir, name := path.Split(to)
	parent, err := openWithoutLinks(dir)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	if _, err := os.Lstat(to); err == nil {
		return nil, errs.E(errs.Exists, "", "", "%q already exists", to)
	}
	staging := "unum-restore.unfinished-" + rand.Text()[:8]
	stage, err := privateDir(parent, staging)
	if err != nil {
		return nil, errs.Wrap(err, "create a directory in", dir)
	}
	defer stage.Close()
	defer func() { err = errors.Join(err, removeAll(parent, staging), unix.Fsync(int(parent))) }()
	if lost, err = extractAll(ctx, stage, owners, selections); err != nil {
		return nil, err
	}
	if _, err := stage.Lstat(nameFiles); err == unix.ENOENT && len(lost) > 0 {
		return lost, nil
	}
	if err := unix.Syncfs(int(stage)); err != nil {
		return nil, errs.Wrap(err, "sync", dir)
	}
	err = stage.Rename(nameFiles, parent, name)
	if _, absent := os.Lstat(to); err == unix.EINVAL && absent != nil { // NFS has no exclusive rename
		err = stage.RenameOver(nameFiles, parent, name)
	}
	return lost, errs.Wrap(err, "create", strconv.Quote(to))
}

// openWithoutLinks opens a directory, and refuses symbolic links, whose owner would choose where root writes.
func openWithoutLinks(dir string) (beneath.Handle, error) {
	fd, err := unix.Openat2(unix.AT_FDCWD, dir, &unix.OpenHow{Flags: unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err == unix.ELOOP {
		return -1, errs.E(errs.Loop, "open", dir, "the path contains a symbolic link")
	}
	return beneath.Handle(fd), errs.Wrap(err, "open", dir)
}

// MakeDirectory creates a directory at an absolute path without symbolic links. It gets the attributes of like, or is
// private if that is nil.
func MakeDirectory(at string, owners idmap.Way, like *File) error {
	parent, err := openWithoutLinks(path.Dir(at))
	if err != nil {
		return err
	}
	defer parent.Close()
	dir, err := privateDir(parent, path.Base(at))
	if err != nil {
		return errs.Wrap(err, "create", strconv.Quote(at))
	}
	defer dir.Close()
	if like != nil {
		err = (&applier{owners: owners}).set(dir, like)
	}
	return errs.Wrap(cmp.Or(err, unix.Fsync(int(parent))), "create", strconv.Quote(at))
}

// Salvage makes an empty volume what the last archive of a chain says, without the files that damage has touched, which
// it returns. As with a whole backup in Apply, the files appear only at the end.
func (t *Target) Salvage(ctx context.Context, chain []*Stored) ([]Loss, error) {
	if err := t.begin(); err != nil {
		return nil, err
	}
	x := newExtraction(ctx, beneath.Handle(t.mark.Fd()), t.Owners, Selection{Chain: chain})
	if err := x.extract(); err != nil {
		return nil, err
	}
	if err := x.stage.Mkdir(nameFiles, 0o700); err != nil && err != unix.EEXIST { // everything may be lost
		return nil, err
	}
	files, err := x.stage.Open(nameFiles, unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer files.Close()
	if err := t.moveUp(files); err != nil {
		return nil, err
	}
	if err := t.end(); err != nil {
		return nil, err
	}
	if root := x.nodes[0].attrs; root != nil {
		err = errs.Wrap(x.out.set(t.fd(), root), "set attributes of", t.root.Name())
	}
	return x.losses(nameFiles), err
}

// FindLosses returns what Extract would return for a selection. It reads as much, but writes nothing.
func FindLosses(ctx context.Context, s Selection) ([]Loss, error) {
	p := &replay{Selection: s, ctx: ctx, top: nameFiles}
	if err := p.run(contentReader{s.Chain}, false); err != nil {
		return nil, err
	}
	return p.losses(nameFiles), nil
}

// contentReader reads the content of entries and drops it.
type contentReader struct{ chain []*Stored }

func (contentReader) begin() error      { return nil }
func (contentReader) endArchive() error { return nil }

func (c contentReader) entry(archive int, r *indexRecord) error {
	var size uint64
	if r.Step.Act == actData {
		size = r.Step.Len
	} else if r.Step.Act == 0 {
		for _, p := range r.parts() {
			size += p.len
		}
	}
	_, err := io.CopyN(io.Discard, &cursorAt{c.chain[archive].Data, r.At}, int64(size))
	return err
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

// extractAll writes the selections below stage, as nameFiles.
func extractAll(ctx context.Context, stage beneath.Handle, owners idmap.Way, selections []Selection) (lost []Loss, _ error) {
	for _, s := range selections {
		x := newExtraction(ctx, stage, owners, s)
		if err := x.makeParents(); err != nil {
			return nil, err
		}
		if err := x.extract(); err != nil {
			return nil, err
		}
		lost = append(lost, x.losses(nameFiles)...)
	}
	return lost, nil
}

// extraction restores one selection below the staging directory. It is the consumer of its replay.
type extraction struct {
	replay
	stage beneath.Handle
	out   *applier
	begun bool
}

func newExtraction(ctx context.Context, stage beneath.Handle, owners idmap.Way, s Selection) *extraction {
	return &extraction{replay: replay{Selection: s, ctx: ctx, top: path.Join(nameFiles, s.At)}, stage: stage,
		out: &applier{ctx: ctx, owners: owners, mark: stage, base: stage}}
}

// makeParents creates the directories above a nested volume, which damage may have cost the volume above it.
func (x *extraction) makeParents() error {
	for i, c := range []byte(x.top) {
		if c != '/' {
			continue
		}
		dir, name, err := x.out.parent(x.top[:i])
		if err == nil {
			err = dir.Mkdir(name, 0o700)
		}
		if err != nil && err != unix.EEXIST {
			return errors.Join(err, x.out.close())
		}
	}
	return nil
}

func (x *extraction) extract() error {
	defer x.out.close()
	if err := x.run(x, false); err != nil {
		return err
	}
	return x.complete()
}

func (x *extraction) begin() error {
	if x.begun {
		if err := x.out.step(&step{Act: actRemove, Path: x.top}); err != nil {
			return err
		}
	}
	x.begun = true
	for _, n := range x.nodes { // a file may be older than the directory in which it ends up
		if len(n.children) > 0 {
			if err := x.out.put(&item{file: &File{Path: n.paths[0], Mode: unix.S_IFDIR | 0o700}}); err != nil {
				return err
			}
		}
	}
	return nil
}

func (x *extraction) entry(archive int, r *indexRecord) error {
	content, s := &cursorAt{x.Chain[archive].Data, r.At}, &r.Step
	switch s.Act {
	case 0:
		x.out.content = content
		return errs.Wrap(x.out.put(&item{file: s.File, parts: r.parts()}), "restore", stagedName(s.File.Path))
	case actData:
		s.Data = make([]byte, s.Len)
		if _, err := io.ReadFull(content, s.Data); err != nil {
			return err
		}
	}
	return x.out.step(s)
}

// stagedName names a path below the staging directory for a message. The top has no name, because nameFiles means nothing to the user.
func stagedName(p string) string {
	if p == nameFiles {
		return ""
	}
	return strconv.Quote(path.Base(p))
}

func (x *extraction) endArchive() error { return errors.Join(x.out.finish(), x.out.ascend(0)) }

// complete removes the lost files and adds further names of the others. It then sets the attributes of directories
// that were written out of order.
func (x *extraction) complete() error {
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(x.lost))) {
		if err := x.removeLost(name); err != nil {
			return errs.Wrap(err, "remove the damaged", stagedName(name))
		}
	}
	var files []*File
	for _, n := range x.nodes {
		for _, p := range n.paths[1:] {
			if x.lost[n.paths[0]] == nil {
				files = append(files, &File{Path: p, link: n.paths[0]})
			}
		}
	}
	for _, n := range slices.Backward(x.nodes) {
		if n.attrs != nil {
			files = append(files, n.attrs)
		}
	}
	for _, f := range append(files, slices.Collect(maps.Values(x.dirs))...) {
		if err := x.out.put(&item{file: f}); err != nil {
			return errs.Wrap(err, "write", stagedName(f.Path))
		}
	}
	return x.out.ascend(0)
}

// removeLost removes what was written of a lost file, if anything, and keeps the times of its directory.
func (x *extraction) removeLost(lost string) error {
	dir, name, err := x.out.parent(lost)
	if err == unix.ENOENT {
		return nil
	} else if err != nil {
		return err
	}
	st, err := dir.Stat()
	if err == nil {
		err = removeAll(dir, name)
	}
	if err != nil && !errs.Has(err, errs.NotFound) {
		return err
	}
	return dir.SetTimes(st.Atim, st.Mtim)
}
