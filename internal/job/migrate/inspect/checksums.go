package inspect

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
	"lukechampine.com/blake3"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
)

// version tells a file of this machine from all others, and from itself after a change.
type version struct {
	dev, ino uint64
	changed  unix.StatxTimestamp
}

func versionOf(st *unix.Statx_t) version {
	v := version{dev: device(st), ino: st.Ino}
	if st.Mode&unix.S_IFMT == unix.S_IFREG {
		v.changed = st.Ctime
	}
	return v
}

// maxSums is how many files' sums are remembered; beyond it all are forgotten.
const maxSums = 1 << 14

// Sums compares a machine's own files with another's. It remembers their sums, so that hardly any
// is read while a job stands still. The zero value is ready.
type Sums struct {
	mu sync.Mutex
	of map[version][]byte
}

// sum returns that of the file at a path, which is to be of that version.
func (c *Sums) sum(path string, v version) ([]byte, error) {
	c.mu.Lock()
	sum := c.of[v]
	c.mu.Unlock()
	if sum != nil {
		return sum, nil
	}
	// Looked at before it is opened: the link may lead to something else by now.
	at, st, err := pin(path, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(at)
	if versionOf(st) != v {
		return nil, os.ErrNotExist
	}
	f, err := os.Open("/proc/self/fd/" + strconv.Itoa(at))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h := blake3.New(32, nil)
	if _, err := io.CopyBuffer(h, io.LimitReader(f, int64(st.Size)), make([]byte, 256<<10)); err != nil {
		return nil, err
	}
	sum = h.Sum(nil)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.of == nil || len(c.of) == maxSums {
		c.of = map[version][]byte{}
	}
	c.of[v] = sum
	return sum, nil
}

// pin returns a descriptor that only names a file, and what it is.
func pin(path string, resolve uint64) (int, *unix.Statx_t, error) {
	return pinAt(unix.AT_FDCWD, path, resolve)
}

func pinAt(dir int, path string, resolve uint64) (int, *unix.Statx_t, error) {
	fd, err := unix.Openat2(dir, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: resolve})
	if err != nil {
		return 0, nil, err
	}
	var st unix.Statx_t
	if err = unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS, &st); err != nil {
		unix.Close(fd)
	}
	return fd, &st, err
}

// compared reports whether the contents of a file must be equal on both machines.
func (f *File) compared() bool {
	return f.Place == Machine && !f.Kept && !f.Write && f.Mode&unix.S_IFMT == unix.S_IFREG
}

// Add gives the machine's own files of a survey their sums. A file that has changed or whose
// process has exited since the survey gets none.
func (c *Sums) Add(s *Survey) error {
	for i := range s.Files {
		f := &s.Files[i]
		if !f.compared() {
			continue
		}
		var err error
		if f.Sum, err = c.sum(f.Via, f.version); err != nil && !os.IsNotExist(err) && err != unix.ESRCH {
			return errs.Wrap(err, "read", string(f.Path))
		}
	}
	return nil
}

// Alike returns nil if this machine has the same as the other one had of its own, for the same
// users. Unless the job stood still, a file without a sum passes by its size. With a root, below which
// the job has the very files that it had, those that it writes pass too.
func (c *Sums) Alike(s *Survey, root string, still bool) error {
	return c.alike(s, unix.AT_FDCWD, root, still)
}

// AlikeIn is Alike for a job with an image, whose root on this node is ready.
func (c *Sums) AlikeIn(s *Survey, layer tmpfiles.Layer, still bool) error {
	dir, _, err := pin(string(layer), 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	return c.alike(s, dir, ".", still)
}

func (c *Sums) alike(s *Survey, dir int, root string, still bool) error {
	for i := range s.Files {
		f := &s.Files[i]
		if f.Place != Machine {
			continue
		}
		if still && f.compared() && f.Sum == nil {
			return errs.E(errs.Busy, "", "", "%s changed while the job was being frozen", f.Path)
		}
		path := string(f.Path)
		shared := dir != unix.AT_FDCWD || root != "" && !jobapi.IsOwn(path)
		if f.Kept && s.Kept != nil {
			if shared = true; !s.Kept.InMount(path) {
				path = filepath.Join(root, path)
			}
		} else if shared {
			path = filepath.Join(root, path)
		} else if f.Write {
			return cannot("it writes to %s, which is local to its machine", f.Path)
		}
		at, st, err := pinAt(dir, path, unix.RESOLVE_NO_SYMLINKS)
		if err == unix.ENOENT && f.Kept && !still { // the job still runs, and may have deleted the file by now
			continue
		} else if err != nil {
			return cannot("it needs %s, which is missing on the destination", f.Path)
		}
		f.version = versionOf(st)
		same := uint32(st.Mode) == f.Mode && (shared || st.Uid == f.UID && st.Gid == f.GID) || string(f.Path) == "/"
		switch {
		case !same || f.Mode&unix.S_IFMT != unix.S_IFREG:
		case f.Kept:
			same = !still || f.isUnchanged(st)
		case f.Write:
			same = !still || int64(st.Size) == f.Size
		default:
			if same = int64(st.Size) == f.Size; same && f.Sum != nil {
				sum, err := c.sum("/proc/self/fd/"+strconv.Itoa(at), f.version)
				same = err == nil && bytes.Equal(sum, f.Sum)
			}
		}
		unix.Close(at)
		if !same {
			return cannot("it needs %s, which is a different file on the destination", f.Path)
		}
	}
	return nil
}
