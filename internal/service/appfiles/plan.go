package appfiles

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// Values of state.Sum for what has no content.
const (
	missing   = ""
	directory = "directory"
	special   = "special"
)

// state describes a local file when it was last copied.
type state struct {
	Sum        string
	Size, Time int64
	Mode       fs.FileMode
}

// files is an os.Root, or this machine's files.
type files interface {
	Lstat(string) (fs.FileInfo, error)
	Readlink(string) (string, error)
	OpenFile(string, int, fs.FileMode) (*os.File, error)
}

type machine struct{}

func (machine) Lstat(p string) (fs.FileInfo, error) { return os.Lstat(p) }
func (machine) Readlink(p string) (string, error)   { return os.Readlink(p) }
func (machine) OpenFile(p string, flags int, mode fs.FileMode) (*os.File, error) {
	return os.OpenFile(p, flags, mode)
}

const readFlags = os.O_RDONLY | syscall.O_NONBLOCK | syscall.O_NOFOLLOW

// alwaysRead is the size in bytes up to which a file is read even if its size and time are unchanged.
const alwaysRead = 64 << 10

func describe(in files, path string, was state) (state, error) {
	info, err := in.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return state{}, nil
	} else if err != nil {
		return state{}, err
	}
	now, sum := state{was.Sum, info.Size(), info.ModTime().UnixNano(), info.Mode()}, sha256.New()
	switch {
	case info.IsDir():
		return state{Sum: directory, Mode: now.Mode}, nil
	case now.Mode&fs.ModeSymlink != 0:
		target, err := in.Readlink(path)
		return state{Sum: "link " + target}, err
	case !now.Mode.IsRegular():
		return state{Sum: special}, nil
	case now == was && now.Size > alwaysRead:
		return now, nil
	}
	f, err := in.OpenFile(path, readFlags, 0)
	if err != nil {
		return now, err
	}
	defer f.Close()
	_, err = io.Copy(sum, f)
	now.Sum = fmt.Sprintf("%x", sum.Sum(nil))
	return now, err
}

// step changes one name in the volume. Without a local path, it removes it.
type step struct {
	name, local string
	modeOnly    bool
	conflict    error // why the step must not be carried out
	was         state // the line in the record that the step replaces
}

// plan compares the local files, their copies, and the record of the last apply.
type plan struct {
	dir     string
	volume  *os.Root     // for reading; nil if it does not exist yet
	top     beneath.File // the same directory, for changes
	sources map[string]*source
	last    map[string]state // the record of the last apply, by name in the volume
	copied  map[string]state // the next record
	skipped map[string]state // the local changes that the user has chosen not to copy; a zero state is a deletion
	steps   []step
	remarks []string

	recordTime  time.Time // of the last apply, by the clock of the user's machine
	replaced    []string  // the names whose copies are set aside
	kept        []string  // the sources whose changes are skipped
	merged      []string  // the sources whose files may join the application's
	asideSuffix string
}

func (p *plan) describeCopy(name string) (state, error) {
	if p.volume == nil || p.replaces(name) {
		return state{}, nil
	}
	return describe(p.volume, name, state{})
}

func (p *plan) exists(name string) bool {
	if p.volume == nil || p.replaces(name) {
		return false
	}
	_, err := p.volume.Lstat(name)
	return !errors.Is(err, fs.ErrNotExist)
}

// recorded returns the sorted names that were copied for a source, and not for one within it.
func (p *plan) recorded(top string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.copied)), func(name string) bool { return p.sourceOf(name) != top })
}

// sourceOf returns the innermost source that contains a name.
func (p *plan) sourceOf(name string) string {
	for name != "." && p.sources[name] == nil {
		name = filepath.Dir(name)
	}
	return name
}

// add plans one source.
func (p *plan) add(ctx context.Context, top string) error {
	s, exists := p.sources[top], p.exists(top)
	if !exists {
		for _, name := range p.recorded(top) {
			delete(p.copied, name)
		}
		maps.DeleteFunc(p.skipped, func(name string, _ state) bool { return p.sourceOf(name) == top })
	}
	seen := map[string]bool{}
	err := filepath.WalkDir(s.local, func(local string, e fs.DirEntry, err error) error {
		rest, _ := filepath.Rel(s.local, local)
		switch name := filepath.Join(top, rest); {
		case e == nil && errors.Is(err, fs.ErrNotExist) && (exists || s.mounts[0].Create):
			return nil
		case err != nil || ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case name == top && !e.IsDir() && !e.Type().IsRegular(), mounts.Shared(local):
			return errs.E(errs.NotSupported, "", local, "it cannot be copied; mount it by its absolute path")
		case name == top || p.sources[name] == nil && name != recordName && name != originName:
			seen[name] = true
			return p.compare(name, local)
		case e.IsDir():
			return fs.SkipDir
		}
		return nil
	})
	if !exists && len(seen) == 0 && s.writable() { // perhaps the application had another name before
		p.remarks = append(p.remarks, s.local+" has no data yet")
	}
	if err == nil && len(seen) > 1 { // an empty directory may be a disk that is not mounted
		err = p.removeUnseen(top, seen)
	}
	return err
}

// setRevision marks the mounts of a source with what has been copied, so that a change restarts their services.
func (p *plan) setRevision(top string) {
	sum := sha256.New()
	for _, name := range p.recorded(top) {
		fmt.Fprintln(sum, name, p.copied[name].Sum, p.copied[name].Mode)
	}
	for _, m := range p.sources[top].mounts {
		m.Revision = fmt.Sprintf("%.6x", sum.Sum(nil))
	}
}

// compare records a local file and plans to copy its changes.
func (p *plan) compare(name, local string) error {
	was := p.copied[name]
	now, err := describe(machine{}, local, cmp.Or(p.skipped[name], was))
	if err != nil || now.Sum == special || now.Sum == missing {
		return err
	}
	p.copied[name] = now
	if now.Sum == was.Sum {
		if now.Mode != was.Mode && p.exists(name) {
			p.steps = append(p.steps, step{name: name, local: local, modeOnly: true, was: was})
		}
		return nil
	}
	s := step{name: name, local: local, was: was}
	if now == p.skipped[name] && now.Size > alwaysRead && !slices.Contains(p.merged, p.sourceOf(name)) { // its copy need not be read
		p.steps = append(p.steps, s)
		return nil
	}
	switch there, err := p.describeCopy(name); {
	case errors.Is(err, fs.ErrPermission):
		s.conflict = fmt.Errorf("%s has changed, and you may not read the application's %s", local, filepath.Join(p.dir, name))
	case err != nil, there.Sum == now.Sum:
		return err
	case there.Sum != missing && (there.Sum != was.Sum || there.Sum == directory || now.Sum == directory):
		s.conflict = fmt.Errorf("both %s and the application's %s have changed", local, filepath.Join(p.dir, name))
	}
	p.steps = append(p.steps, s)
	return nil
}

// removeUnseen plans for the files that the user has deleted.
func (p *plan) removeUnseen(top string, seen map[string]bool) error {
	writable := p.sources[top].writable()
	var kept []string
	for _, name := range slices.Backward(p.recorded(top)) {
		if seen[name] {
			continue
		}
		was := p.copied[name]
		if !p.exists(name) {
			delete(p.copied, name)
		} else if writable {
			kept = append(kept, name)
		} else if there, err := p.describeCopy(name); err != nil {
			return err
		} else if there.Sum != was.Sum {
			kept = append(kept, name)
		} else {
			delete(p.copied, name)
			p.steps = append(p.steps, step{name: name, was: was})
		}
	}
	if len(kept) > 0 {
		p.remarks = append(p.remarks, fmt.Sprintf("the application keeps what you deleted from %s, such as %s; delete it there too if it is not needed",
			p.sources[top].local, filepath.Join(p.dir, kept[0])))
	}
	return nil
}
