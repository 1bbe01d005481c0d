package disk

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// Overlay returns a file system that reads from base and keeps all changes in memory, so that
// stores can recover from a crash and be read while base stays as it is. A file is copied when
// it is first written. Directories of base cannot be renamed.
func Overlay(base FS) FS { return &overlay{Mem: NewMem(), base: base, hidden: map[string]bool{}} }

type overlay struct {
	*Mem // what was made or changed
	base FS

	mu     sync.Mutex
	hidden map[string]bool // paths at which, and below which, base no longer counts
}

// from returns the layer that has path.
func (o *overlay) from(path string) FS {
	if _, err := o.Mem.Stat(path); err == nil || o.hides(path) {
		return o.Mem
	}
	return o.base
}

func (o *overlay) hides(path string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for path = filepath.Clean(path); !o.hidden[path]; path = filepath.Dir(path) {
		if path == filepath.Dir(path) {
			return false
		}
	}
	return true
}

func (o *overlay) hide(path string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hidden[filepath.Clean(path)] = true
}

// prepare makes the directory of path in memory, if it exists at all.
func (o *overlay) prepare(path string) error {
	if _, err := o.Stat(parent(path)); err != nil {
		return err
	}
	return o.Mem.MkdirAll(parent(path), 0o700)
}

// copyUp copies a file into memory, unless it is there.
func (o *overlay) copyUp(path string) error {
	if o.from(path) != o.base {
		return nil
	}
	in, err := o.base.Open(path)
	if err != nil {
		return err
	}
	defer in.Close()
	b, err := io.ReadAll(in)
	if err != nil {
		return err
	}
	out, err := Create(o, path)
	if err != nil {
		return err
	}
	_, err = out.Write(b)
	return errors.Join(err, out.Close())
}

func (o *overlay) Open(path string, opts ...vfs.OpenOption) (File, error) {
	return o.from(path).Open(path, opts...)
}

func (o *overlay) Stat(path string) (vfs.FileInfo, error) { return o.from(path).Stat(path) }

func (o *overlay) OpenDir(path string) (File, error) {
	if _, err := o.Stat(path); err != nil {
		return nil, err
	}
	if err := o.Mem.MkdirAll(path, 0o700); err != nil { // it is opened to be synced
		return nil, err
	}
	return o.Mem.OpenDir(path)
}

func (o *overlay) Create(path string, c vfs.DiskWriteCategory) (File, error) {
	if err := o.prepare(path); err != nil {
		return nil, err
	}
	return o.Mem.Create(path, c)
}

func (o *overlay) OpenReadWrite(path string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (File, error) {
	if o.from(path) == o.base {
		f, err := o.base.Open(path)
		if err == nil {
			return &overlayFile{File: f, o: o, path: path}, nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	if err := o.prepare(path); err != nil {
		return nil, err
	}
	return o.Mem.OpenReadWrite(path, c, opts...)
}

func (o *overlay) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (File, error) {
	if err := o.Remove(from); err != nil {
		return nil, err
	}
	return o.Create(to, c)
}

func (o *overlay) Link(from, to string) error {
	if err := errors.Join(o.copyUp(from), o.prepare(to)); err != nil {
		return err
	}
	return o.Mem.Link(from, to)
}

func (o *overlay) Rename(from, to string) error {
	if err := errors.Join(o.copyUp(from), o.prepare(to)); err != nil {
		return err
	}
	o.hide(from)
	return o.Mem.Rename(from, to)
}

func (o *overlay) Remove(path string) error {
	if _, err := o.Stat(path); err != nil {
		return err
	}
	return o.RemoveAll(path)
}

func (o *overlay) RemoveAll(path string) error {
	o.hide(path)
	return o.Mem.RemoveAll(path)
}

func (o *overlay) Lock(path string) (io.Closer, error) {
	if err := o.prepare(path); err != nil {
		return nil, err
	}
	return o.Mem.Lock(path)
}

func (o *overlay) List(path string) ([]string, error) {
	names, err := o.Mem.List(path)
	if o.hides(path) {
		return names, err
	}
	below, berr := o.base.List(path)
	if berr != nil && (err != nil || !errors.Is(berr, fs.ErrNotExist)) {
		return nil, berr
	}
	below = slices.DeleteFunc(below, func(name string) bool { return o.hides(filepath.Join(path, name)) })
	return slices.Compact(slices.Sorted(slices.Values(append(names, below...)))), nil
}

// overlayFile is a file of the base that was opened for writing. Like the stores' other files it
// is not read while it is first written.
type overlayFile struct {
	File   // of the base, read-only, until the first change
	o      *overlay
	path   string
	copied bool
}

func (f *overlayFile) change(do func() error) error {
	if !f.copied {
		if err := f.o.copyUp(f.path); err != nil {
			return err
		}
		own, err := OpenReadWrite(f.o.Mem, f.path)
		if err != nil {
			return err
		}
		was := f.File
		f.File, f.copied = own, true
		if err := was.Close(); err != nil {
			return err
		}
	}
	return do()
}

func (f *overlayFile) WriteAt(b []byte, off int64) (n int, err error) {
	err = f.change(func() (err error) { n, err = f.File.WriteAt(b, off); return err })
	return n, err
}

func (f *overlayFile) Truncate(size int64) error {
	return f.change(func() error { return Truncate(f.File, size) })
}

func (f *overlayFile) Allocate(from, to int64) error {
	return f.change(func() error { return Allocate(f.File, from, to) })
}

// Write is refused: the copy would not know the offset.
func (f *overlayFile) Write([]byte) (int, error)    { return 0, pathErr("write", f.path, unix.EROFS) }
func (f *overlayFile) Preallocate(_, _ int64) error { return nil }
func (f *overlayFile) Sync() error                  { return nil }
func (f *overlayFile) SyncData() error              { return nil }
func (f *overlayFile) SyncTo(int64) (bool, error)   { return false, nil }
func (f *overlayFile) Fd() uintptr                  { return vfs.InvalidFd }

// Share takes the lock file path of Real for reading, without making or changing it: others can
// share it, and nobody can Lock it. Class Busy: it is locked.
func Share(path string) (io.Closer, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) { // whoever locks it makes it first
		return io.NopCloser(nil), nil
	}
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
		if errors.Is(err, unix.EWOULDBLOCK) {
			err = busy(path, holder(f))
		}
		return nil, errors.Join(err, f.Close())
	}
	return heldLock{f}, nil
}
