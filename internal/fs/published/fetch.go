package published

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Finder looks for published content.
type Finder struct {
	// Volumes yields the roots of the volumes to search, the nearest first. An error says that some could not be listed.
	Volumes iter.Seq2[string, error]
	// Public ignores the files that not everybody may read.
	Public bool

	last     atomic.Pointer[string] // the store of the latest hit, which probably has the next file too
	index    atomic.Pointer[index]  // of the latest directory that HTTP has asked for
	mu       sync.Mutex
	verified map[Name]*digest
}

var errWrongContent = errs.E(errs.Corrupt, "", "", "its content does not match its name")

// stores yields the directories that may have a name.
func (f *Finder) stores(yield func(string, error) bool) {
	last := *cmp.Or(f.last.Load(), new(string))
	if last != "" && !yield(last, nil) {
		return
	}
	for volume, err := range f.Volumes {
		var users []os.DirEntry
		if err == nil {
			users, err = readDirOnly(filepath.Join(volume, Dir))
		}
		if err != nil && !os.IsNotExist(err) && !os.IsPermission(err) && !yield("", err) {
			return
		}
		for _, u := range users {
			if store := filepath.Join(volume, Dir, u.Name()); u.IsDir() && store != last && !yield(store, nil) {
				return
			}
		}
	}
}

// readDirOnly does not follow a link, which could lead into another volume.
func readDirOnly(dir string) ([]os.DirEntry, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.ReadDir(-1)
}

// find returns the first copy that passes accept.
func (f *Finder) find(ctx context.Context, name Name, accept func(*os.File, os.FileInfo) error) (*os.File, error) {
	var first error
	for store, err := range f.stores {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		} else if err != nil {
			first = cmp.Or(first, err)
			continue
		}
		file, info, err := openRegular(filepath.Join(store, name.hex()))
		if err == nil {
			if f.Public && readersOf(file.Name(), info, filepath.Dir(filepath.Dir(filepath.Dir(store)))).mode != 0o444 {
				err = os.ErrNotExist
			} else if err = errs.Wrap(accept(file, info), "read", file.Name()); err == nil {
				f.last.Store(&store)
				return file, nil
			}
			file.Close()
		}
		if !os.IsNotExist(err) && !os.IsPermission(err) {
			first = cmp.Or(first, err)
		}
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if first != nil {
		return nil, errs.E(errs.Unavailable, "", "", "no intact copy of %v could be fetched: %s", name, errs.Line(first))
	}
	return nil, errs.E(errs.NotFound, "", "", "no volume has a copy of %v that you may read", name)
}

// Fetch creates a file or a directory, completely or not at all.
func (f *Finder) Fetch(ctx context.Context, name Name, to string) error {
	to = filepath.Clean(to)
	if _, err := os.Lstat(to); !os.IsNotExist(err) {
		return cmp.Or(err, error(errs.E(errs.Exists, "", "", "%q exists", to)))
	}
	all := []entry{{kindFile, name, ""}}
	if name.IsDir {
		below, err := f.manifest(ctx, name)
		if err != nil {
			return err
		}
		all = append([]entry{{kind: kindDir}}, below...)
	}
	temporary := filepath.Join(filepath.Dir(to), ".unfinished-"+rand.Text())
	defer os.RemoveAll(temporary)
	files, ctx := errgroup.WithContext(ctx)
	files.SetLimit(filesAtOnce)
	for _, e := range all {
		if at := filepath.Join(temporary, e.path); ctx.Err() != nil {
			return cmp.Or(files.Wait(), context.Cause(ctx))
		} else if e.kind != kindDir {
			files.Go(func() error { return f.create(ctx, e, at) })
		} else if err := os.Mkdir(at, 0o777); err != nil {
			return errors.Join(err, files.Wait())
		}
	}
	if err := files.Wait(); err != nil {
		return err
	}
	err := unix.Renameat2(unix.AT_FDCWD, temporary, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if err == unix.EINVAL { // NFS lacks the flag
		return os.Rename(temporary, to)
	}
	return errs.Wrap(err, "create", to)
}

// filesAtOnce hides the round trips to another site.
const filesAtOnce = 16

func (f *Finder) create(ctx context.Context, e entry, at string) error {
	source, err := f.find(ctx, e.name, func(source *os.File, info os.FileInfo) error {
		mode := info.Mode() & 0o444
		if e.kind == kindProgram {
			mode |= mode >> 2
		}
		_ = os.Remove(at) // of another copy
		out, err := os.OpenFile(at, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode|0o600)
		if err != nil {
			return err
		}
		defer out.Close()
		if got, err := copyHashed(ctx, out, io.LimitReader(source, info.Size()), nil); err != nil || got != e.name {
			return cmp.Or(err, error(errWrongContent))
		}
		return errors.Join(out.Sync(), out.Close())
	})
	if err != nil {
		return err
	}
	return source.Close()
}

func (f *Finder) manifest(ctx context.Context, name Name) ([]entry, error) {
	content, err := f.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer content.Close()
	if content.Size() > maxManifest {
		return nil, errManifest
	}
	var text strings.Builder
	if _, err := io.Copy(&text, content); err != nil {
		return nil, err
	}
	return parseManifest(text.String())
}
