package appfiles

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// The record is a file in the volume with one line for each copied name. Its modification time is that of the last apply.
const (
	recordName = ".unum-copied"
	recordLine = "%q %q %d %d %o\n"
	// skippedPrefix begins the line of a change that was not copied.
	skippedPrefix = "skipped "
)

// update brings the volume at dir up to date.
func update(ctx context.Context, project Project, dir string, sources map[string]*source, dryRun bool) (_ []string, err error) {
	p := &plan{dir: dir, sources: sources, copied: map[string]state{}, skipped: map[string]state{}}
	if !dryRun {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return nil, err
		}
	}
	if p.volume, err = os.OpenRoot(dir); err == nil {
		defer func() {
			if p.volume != nil { // it may have been replaced
				p.volume.Close()
			}
		}()
		err = p.readRecord()
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if project.Choice != nil {
		if p.merged, err = project.namesOf("--merge-data", project.Choice.Merge, sources); err != nil {
			return nil, err
		}
		if err := p.planReplacements(project); err != nil {
			return nil, err
		}
	}
	if p.last = maps.Clone(p.copied); project.Choice != nil && !project.Choice.MergeOnly {
		if err := p.checkResets(ctx, project); err != nil {
			return nil, err
		}
	}
	for _, top := range slices.Sorted(maps.Keys(sources)) {
		planned := len(p.steps)
		if err := p.add(ctx, top); err != nil {
			return nil, err
		}
		steps, err := p.checkMerge(ctx, project, top, p.steps[planned:])
		if err != nil {
			return nil, err
		}
		p.steps = append(p.steps[:planned], steps...)
		p.setRevision(top)
	}
	p.remarks = append(p.remarks, "relative paths are kept in "+dir+": your edits are copied there, but what the application writes is not copied back")
	if dryRun {
		return p.remarks, nil
	}
	if slices.Contains(p.replaced, ".") {
		if err := p.setVolumeAside(); err != nil {
			return nil, err
		}
	}
	top, err := p.volume.Open(".")
	if err != nil {
		return nil, err
	}
	defer top.Close()
	p.top = beneath.File{Handle: beneath.Handle(top.Fd()), Path: dir}
	if err := p.setAside(); err != nil {
		return nil, err
	}
	for _, s := range p.steps {
		if err := cmp.Or(ctx.Err(), p.do(s)); err != nil {
			return nil, err
		}
	}
	return p.remarks, p.writeRecord(p.copied, time.Now())
}

func (p *plan) readRecord() error {
	f, err := p.volume.OpenFile(recordName, readFlags, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	p.copied, p.skipped = parseRecord(f)
	p.recordTime = info.ModTime()
	return nil
}

// parseRecord skips damaged lines. A file without a line is never replaced.
func parseRecord(r io.Reader) (copied, skipped map[string]state) {
	copied, skipped = map[string]state{}, map[string]state{}
	for lines := bufio.NewScanner(r); lines.Scan(); {
		var name string
		var s state
		into := copied
		line, isSkipped := strings.CutPrefix(lines.Text(), skippedPrefix)
		if isSkipped {
			into = skipped
		}
		if _, err := fmt.Sscanf(line, recordLine, &name, &s.Sum, &s.Size, &s.Time, &s.Mode); err == nil && filepath.IsLocal(name) {
			into[name] = s
		}
	}
	return copied, skipped
}

func (p *plan) writeRecord(record map[string]state, at time.Time) error {
	var b bytes.Buffer
	for name, s := range record {
		fmt.Fprintf(&b, recordLine, name, s.Sum, s.Size, s.Time, uint32(s.Mode))
	}
	for name, s := range p.skipped {
		fmt.Fprintf(&b, skippedPrefix+recordLine, name, s.Sum, s.Size, s.Time, uint32(s.Mode))
	}
	stamp := unix.NsecToTimespec(at.UnixNano())
	return p.replace(p.top, recordName, func(tmp string) error {
		return p.write(tmp, &b, func(file beneath.Handle) error { return file.SetTimes(stamp, stamp) })
	})
}

// replace has create make a file under a temporary name in the volume's root, and then moves it to a name in dir.
func (p *plan) replace(dir beneath.File, name string, create func(tmp string) error) error {
	tmp := recordName + "." + rand.Text()
	err := create(tmp)
	if err == nil {
		err = beneath.PathError("renameat", filepath.Join(dir.Path, name), p.top.RenameOver(tmp, dir.Handle, name))
	}
	if err != nil {
		_ = remove(p.top, tmp) // if it exists
	}
	return err
}

// remove removes a file or an empty directory.
func remove(dir beneath.File, name string) error {
	err := dir.Unlink(name)
	if err == unix.EISDIR {
		err = dir.Rmdir(name)
	}
	return beneath.PathError("removeat", filepath.Join(dir.Path, name), err)
}

// write makes a regular file in the volume's root, and calls finish before it closes the file.
func (p *plan) write(name string, r io.Reader, finish func(beneath.Handle) error) error {
	path := filepath.Join(p.dir, name)
	file, err := p.top.Create(name)
	if err != nil {
		return beneath.PathError("openat", path, err)
	}
	f := file.OSFile(path)
	if _, err = io.Copy(f, r); err == nil {
		err = beneath.PathError("set the attributes of", path, finish(file))
	}
	return errors.Join(err, f.Close())
}

// open opens a path in the volume. With create it makes missing directories. It refuses symbolic links, by which one
// container could redirect a copy into the files of another.
func (p *plan) open(path string, create bool) (beneath.File, error) {
	return beneath.Walker{
		Open: func(dir beneath.File, name string, _ bool) (beneath.File, error) {
			f, err := dir.Child(name)
			if !create || !errors.Is(err, fs.ErrNotExist) {
				return f, err
			}
			if err := dir.Mkdir(name, 0o755); err != nil && err != unix.EEXIST {
				return f, beneath.PathError("mkdirat", f.Path, err)
			}
			return dir.Child(name)
		},
		Follow: func(link beneath.File, _ string) error {
			return errs.E(errs.Exists, "", "", "the application has made %s a symbolic link", link.Path)
		},
	}.Walk(p.top, path)
}

// do carries out one step.
func (p *plan) do(s step) error {
	dir, err := p.open(filepath.Dir(s.name), s.local != "")
	if err != nil {
		return err
	}
	defer dir.Close()
	name := filepath.Base(s.name)
	if s.local == "" {
		if err := remove(dir, name); !errors.Is(err, syscall.ENOTEMPTY) {
			return err
		}
		return nil
	}
	info, err := os.Lstat(s.local)
	if err != nil {
		return err
	}
	if s.modeOnly {
		f, err := p.open(s.name, false)
		if err != nil {
			return err
		}
		defer f.Close()
		return beneath.PathError("chmodat", f.Path, f.Chmod(modeOf(info)))
	}
	return p.replace(dir, name, func(tmp string) error {
		return p.create(tmp, s.local, info, func(file beneath.Handle) error {
			if os.Geteuid() != 0 {
				return nil
			}
			if old, err := dir.Lstat(name); err == nil { // the application may have chosen the owner
				return file.Chown(int(old.Uid), int(old.Gid))
			}
			st := info.Sys().(*syscall.Stat_t)
			return file.Chown(int(st.Uid), int(st.Gid))
		})
	})
}

// modeOf drops a program's set-ID bits, and keeps a directory open for later copies.
func modeOf(info fs.FileInfo) uint32 {
	if info.IsDir() {
		return info.Sys().(*syscall.Stat_t).Mode&0o7777 | 0o700
	}
	return uint32(info.Mode().Perm())
}

// create copies a local file to a name in the volume's root, and calls setOwner with the copy.
func (p *plan) create(name, local string, info fs.FileInfo, setOwner func(beneath.Handle) error) error {
	if info.IsDir() {
		if err := p.top.Mkdir(name, 0o700); err != nil {
			return beneath.PathError("mkdirat", filepath.Join(p.dir, name), err)
		}
		return p.finishNew(name, unix.S_IFDIR, func(dir beneath.Handle) error { return cmp.Or(dir.Chmod(modeOf(info)), setOwner(dir)) })
	} else if target, err := os.Readlink(local); err == nil {
		if err := p.top.Symlink(target, name); err != nil {
			return beneath.PathError("symlinkat", filepath.Join(p.dir, name), err)
		}
		return p.finishNew(name, unix.S_IFLNK, setOwner)
	}
	f, err := os.OpenFile(local, readFlags, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	mtime := unix.NsecToTimespec(info.ModTime().UnixNano())
	return p.write(name, f, func(file beneath.Handle) error {
		return cmp.Or(file.Chmod(modeOf(info)), file.SetTimes(mtime, mtime), setOwner(file))
	})
}

// finishNew calls finish with a directory or link that has just been made, unless a file of another type has replaced it.
func (p *plan) finishNew(name string, kind uint32, finish func(beneath.Handle) error) error {
	f, err := p.top.Child(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if f.Kind() != kind {
		return errs.E(errs.Busy, "", "", "%s was replaced meanwhile", f.Path)
	}
	return beneath.PathError("set the attributes of", f.Path, finish(f.Handle))
}
