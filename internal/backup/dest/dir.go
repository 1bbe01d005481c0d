package dest

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// lockFile is locked with flock by the writer of a directory.
const lockFile = ".lock"

// tempDir holds the temporary files of Create.
const tempDir = ".tmp/"

// Dir is a Store in a directory, which only its owner can read.
type Dir struct {
	fs      disk.FS
	root    string
	durable sync.Map // paths of directories whose names have been synced
}

// NewDir returns the store at an absolute path. Lock and TakeOver create that directory, but not its parents.
func NewDir(d disk.FS, root string) *Dir { return &Dir{fs: d, root: filepath.Clean(root)} }

// String implements Store.
func (d *Dir) String() string { return d.root }

// Endpoint implements Store.
func (d *Dir) Endpoint() string { return "" }

// mkdir makes a directory below the root durable. One that exists may come from a process that was killed.
func (d *Dir) mkdir(path string) error {
	if _, done := d.durable.Load(path); done {
		return nil
	}
	if path == d.root {
		_, err := d.fs.Stat(path)
		return err
	}
	if err := d.mkdir(filepath.Dir(path)); err != nil {
		return err
	}
	if err := d.fs.MkdirAll(path, 0o700); err != nil {
		return err
	}
	if err := disk.SyncDir(d.fs, filepath.Dir(path)); err != nil {
		return err
	}
	d.durable.Store(path, true)
	return nil
}

// Put implements Store.
func (d *Dir) Put(ctx context.Context, name string, data []byte) error {
	path := filepath.Join(d.root, name)
	return d.write(ctx, path, filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".tmp"), data, d.fs.Rename)
}

// Create implements Store. It links a temporary file, because a directory that forbids deletion forbids renaming too.
func (d *Dir) Create(ctx context.Context, name string, data []byte) error {
	if err := d.mkdir(filepath.Join(d.root, tempDir)); err != nil {
		return err
	}
	return d.write(ctx, filepath.Join(d.root, name), filepath.Join(d.root, tempDir, rand.Text()), data, func(temp, path string) error {
		err := d.fs.Link(temp, path)
		if errors.Is(err, syscall.EPERM) || errors.Is(err, errors.ErrUnsupported) { // the file system has no hard links
			if _, err := d.fs.Stat(path); !errors.Is(err, fs.ErrNotExist) {
				return cmp.Or(err, errs.Exists.Err())
			}
			return d.fs.Rename(temp, path)
		}
		if err == nil {
			_ = d.fs.Remove(temp) // or Tidy does
		}
		return err
	})
}

// write stores data in the file temp, and lets publish give it the name path.
func (d *Dir) write(ctx context.Context, path, temp string, data []byte, publish func(temp, path string) error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	dir := filepath.Dir(path)
	if err := d.mkdir(dir); err != nil {
		return err
	}
	f, err := disk.Create(d.fs, temp)
	if err != nil {
		return err
	}
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	disk.Uncache(f, 0, int64(len(data))) // a backup must not evict the node's cache
	if err = errors.Join(err, f.Close()); err == nil {
		err = publish(temp, path)
	}
	if err != nil {
		_ = d.fs.Remove(temp) // frees space; readers ignore a file that remains
		return err
	}
	return disk.SyncDir(d.fs, dir)
}

// Get implements Store.
func (d *Dir) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	f, err := d.fs.Open(filepath.Join(d.root, name))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := disk.Size(f)
	if err != nil {
		return nil, err
	}
	if size > limit {
		return nil, errOversized(name, limit)
	}
	data := make([]byte, size)
	_, err = io.ReadFull(f, data)
	disk.Uncache(f, 0, size) // the next verification must read the disk
	return data, err
}

// GetRange implements Store.
func (d *Dir) GetRange(ctx context.Context, name string, off, size int64) ([]byte, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	f, err := d.fs.Open(filepath.Join(d.root, name))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, size)
	n, err := f.ReadAt(data, off)
	if err != nil && err != io.EOF {
		return nil, err
	}
	disk.Uncache(f, off, size)
	return data[:n], nil
}

// List implements Store.
func (d *Dir) List(_ context.Context, dir string) (map[string]int64, error) {
	all, err := d.entries(dir)
	return sizesOf(all), err
}

// Times implements Store.
func (d *Dir) Times(_ context.Context, dir string) (map[string]time.Time, error) {
	all, err := d.entries(dir)
	return timesOf(all), err
}

// KeepsDeleted implements Store.
func (d *Dir) KeepsDeleted() bool { return false }

func (d *Dir) entries(dir string) (map[string]entry, error) {
	names, err := d.fs.List(filepath.Join(d.root, dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	all := map[string]entry{}
	for _, name := range names {
		switch st, err := d.fs.Stat(filepath.Join(d.root, dir, name)); {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return nil, err
		case st.IsDir():
			all[name+"/"] = entry{}
		default:
			all[name] = entry{st.Size(), st.ModTime()}
		}
	}
	return all, nil
}

// Delete implements Store.
func (d *Dir) Delete(ctx context.Context, name string) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	path := filepath.Join(d.root, name)
	d.durable.Delete(path)
	if err := d.fs.Remove(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return disk.SyncDir(d.fs, filepath.Dir(path))
}

// makeRoot creates the store's directory, but not its parents.
func (d *Dir) makeRoot() error {
	parent := filepath.Dir(d.root)
	if _, err := d.fs.Stat(parent); errors.Is(err, fs.ErrNotExist) {
		return errs.E(errs.NotFound, "", "", "directory %s does not exist", parent).WithRemedy("mount the backup disk, or create that directory")
	}
	if err := d.fs.MkdirAll(d.root, 0o700); err != nil {
		return err
	}
	// The parent of a mount point may be unreadable or read-only, and then has nothing to sync.
	if err := disk.SyncDir(d.fs, parent); err != nil && !errs.Has(err, errs.Permission) && !errs.Has(err, errs.Invalid) {
		return err
	}
	return nil
}

// Lock implements Store.
func (d *Dir) Lock(context.Context) (Lock, error) {
	if err := d.makeRoot(); err != nil {
		return nil, err
	}
	held, err := disk.Lock(d.fs, filepath.Join(d.root, lockFile))
	if errs.Has(err, errs.Busy) {
		return nil, errBusy()
	} else if err != nil {
		return nil, err
	}
	return dirLock{held, d}, nil
}

type dirLock struct {
	io.Closer
	dir *Dir
}

// Check notices a disk that was detached while it was in use.
func (l dirLock) Check(context.Context) error {
	_, err := l.dir.fs.Stat(filepath.Join(l.dir.root, lockFile))
	return errs.Wrap(err, "check that the destination is still mounted", "")
}
