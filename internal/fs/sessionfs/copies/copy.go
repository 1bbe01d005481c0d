package copies

import (
	"container/list"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
)

// checkedFor is how long a copy whose local file has not changed is used without reading it again.
const checkedFor = time.Hour

// Suffixes of a copy's files.
const (
	suffixData        = ".data"
	suffixCached      = ".cached"
	suffixUnpublished = ".unpublished"
)

// MarksUnpublished reports whether a name in a store's directory stands for an unpublished copy.
func MarksUnpublished(name string) bool { return filepath.Ext(name) == suffixUnpublished }

// Copy is a file's content on the local disk.
type Copy struct {
	ID     uint64
	File   *os.File // nil unless the copy is in use
	record atomic.Pointer[Record]
	saved  atomic.Pointer[Record] // the record on disk, if cached
	path   string                 // without a suffix

	unpublished atomic.Bool

	// Store.mu guards the rest.
	users   int
	bytes   int64
	idle    *list.Element // in Store.idle
	checked time.Time
	changed unix.Timespec // the local file's ctime at that check
}

// Record returns the version that the copy holds or, while it is being changed, started from.
func (c *Copy) Record() *Record { return c.record.Load() }

// SetRecord replaces the record of a copy that is not cached.
func (c *Copy) SetRecord(r *Record) { c.record.Store(r) }

// Restamp notes that a file with attributes a still has the content of old, unless old has been replaced.
func (c *Copy) Restamp(old *Record, a meta.Attr) {
	r := *old
	r.Attr = a
	c.record.CompareAndSwap(old, &r)
}

// Unpublished reports whether the copy holds changes that exist nowhere else.
func (c *Copy) Unpublished() bool { return c.unpublished.Load() }

// MarkUnpublished must precede the first change. path tells the user later which file it was.
func (c *Copy) MarkUnpublished(path string) error {
	r := Record{Attr: c.Record().Attr, Path: []byte(path)}
	if err := os.WriteFile(c.path+suffixUnpublished, r.encode(), 0o600); err != nil {
		return errors.Join(err, c.MarkSafe())
	}
	c.unpublished.Store(true)
	return nil
}

// MarkSafe notes that the changes are stored elsewhere, or no longer needed.
func (c *Copy) MarkSafe() error {
	c.unpublished.Store(false)
	return remove(c.path + suffixUnpublished)
}

// Sync makes an unpublished copy survive a power loss.
func (c *Copy) Sync() error {
	for _, path := range []string{c.path + suffixData, c.path + suffixUnpublished, filepath.Dir(c.path), filepath.Dir(filepath.Dir(c.path))} {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// Chunks returns the indexes of the chunks that are not holes, in order.
func (c *Copy) Chunks() (chunks []uint64, err error) {
	for next := int64(0); ; next++ {
		off, err := c.File.Seek(next*ChunkSize, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return chunks, nil
		}
		if err != nil {
			return nil, err
		}
		next = off / ChunkSize
		chunks = append(chunks, uint64(next))
	}
}

// ReadChunk returns a chunk of a copy that has this size.
func (c *Copy) ReadChunk(i, size uint64) ([]byte, error) {
	b := make([]byte, min(ChunkSize, size-min(size, i*ChunkSize)))
	_, err := c.File.ReadAt(b, int64(i*ChunkSize))
	return b, err
}

// verify compares the content with the record, and calls each, if not nil, with the chunks that hold data.
func (c *Copy) verify(each func(i uint64, chunk []byte) error) error {
	r, sums := c.Record(), Sums{}
	chunks, err := c.Chunks()
	if err != nil {
		return err
	}
	for _, i := range chunks {
		b, err := c.ReadChunk(i, r.Attr.Size)
		if sum, data := SumOf(b); data && err == nil {
			if sums[i] = sum; each != nil {
				err = each(i, b)
			}
		}
		if err != nil {
			return err
		}
	}
	if uint64(c.stat().Size) != r.Attr.Size || !maps.Equal(sums, r.Sums) {
		return errs.E(errs.Corrupt, "check", c.File.Name(), "the content does not match its checksums")
	}
	return nil
}

// save writes a cached copy's record if that has changed. Its modification time orders evictions after a restart.
func (c *Copy) save() error {
	if r := c.Record(); c.saved.Swap(r) != r {
		return os.WriteFile(c.path+suffixCached, r.encode(), 0o600)
	}
	_ = os.Chtimes(c.path+suffixCached, time.Time{}, time.Now()) // a newer version may have removed it
	return nil
}

// openElsewhere reports whether anything but c.File may refer to the local file. A mapping with passthrough outlives
// its FUSE handle, and even the daemon. The kernel grants a write lease only to a file's sole user.
func (c *Copy) openElsewhere() bool {
	_, err := unix.FcntlInt(c.File.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	if err == nil {
		_, err = unix.FcntlInt(c.File.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	}
	return err != nil
}

// stat returns zeros on failure, which match no earlier result.
func (c *Copy) stat() (st unix.Stat_t) {
	_ = unix.Fstat(int(c.File.Fd()), &st)
	return st
}

func remove(path string) error {
	if err := unix.Unlink(path); err != unix.ENOENT {
		return errs.Wrap(err, "remove", path)
	}
	return nil
}
