package disks

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
)

// Mirror is a file beside the segments of each disk. Its content has a fixed length of at most one sector, and is
// overwritten in place, which needs no free space.
type Mirror struct {
	set    *Set
	fs     disk.FS
	name   string
	latest atomic.Pointer[[]byte]
	copies []mirrorCopy // by member
}

type mirrorCopy struct {
	mu      sync.Mutex // held while it is written
	durable *[]byte    // nil until this process has written it
}

// Mirror returns the mirrored file with that name.
func (s *Set) Mirror(d disk.FS, name string) *Mirror {
	return &Mirror{set: s, fs: d, name: name, copies: make([]mirrorCopy, len(s.members))}
}

// Read returns the copies on the working disks. With an error, some are missing.
func (f *Mirror) Read() (copies [][]byte, err error) {
	for _, m := range f.set.members {
		b, failed := call(m, f.set.cfg.hangAfter, func() ([]byte, error) {
			file, err := f.fs.Open(filepath.Join(m.store.Dir(), f.name))
			if err != nil {
				return nil, err
			}
			b, err := io.ReadAll(io.LimitReader(file, maxFile))
			return b, errors.Join(err, file.Close())
		})
		if failed == nil {
			copies = append(copies, b)
		} else if m.working() && !errors.Is(failed, fs.ErrNotExist) {
			err = errors.Join(err, failed)
		}
	}
	return copies, err
}

// Write replaces all copies, and returns when one is durable, so that a slow disk delays nobody. The primary disk's
// counts only if no other can be written, because it would be restored along with the data directory. Calls must not
// overlap.
func (f *Mirror) Write(b []byte) error {
	f.latest.Store(&b)
	members := f.set.members
	primary, extra := make(chan error, 1), make(chan error, len(members))
	for i := 1; i < len(members); i++ {
		go func() { extra <- f.update(i) }()
	}
	go func() { primary <- f.update(0) }()
	for range members[1:] {
		if <-extra == nil {
			return nil
		}
	}
	return <-primary
}

// update brings one member's copy up to date.
func (f *Mirror) update(i int) error {
	m, c := f.set.members[i], &f.copies[i]
	c.mu.Lock()
	defer c.mu.Unlock()
	b, first := f.latest.Load(), c.durable == nil
	if b == c.durable {
		return nil
	}
	err := m.do(f.set.cfg.hangAfter, func() error {
		file, err := f.fs.OpenReadWrite(filepath.Join(m.store.Dir(), f.name), vfs.WriteCategoryUnspecified)
		if err != nil {
			return err
		}
		if _, err = file.WriteAt(*b, 0); err == nil {
			err = file.SyncData()
		}
		if err = cmp.Or(err, file.Close()); err == nil && first {
			err = disk.SyncDir(f.fs, m.store.Dir())
		}
		return err
	})
	if err == nil {
		c.durable = b
	}
	return err
}
