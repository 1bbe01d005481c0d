package tmpfiles

import (
	"archive/tar"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// Choice says what may be a job's.
type Choice struct {
	Own    Own
	Layer  Layer     // replaces the areas
	Kept   []string  // areas that are not copied, because the job goes on using them
	Held   []string  // paths of what it has open, or works in
	Temp   string    // its TMPDIR, which is looked through as the areas are
	UID    uint32    // its user
	Groups []uint32  // its groups
	Since  time.Time // its beginning on this node
}

// Size returns how many bytes would go along now, or that they are too many.
func (c Choice) Size() (int64, error) {
	p := &packer{Choice: c}
	err := p.all()
	return p.size, err
}

// Pack writes the bundle.
func (c Choice) Pack(w io.Writer) error {
	p := &packer{Choice: c, tar: tar.NewWriter(w)}
	return errors.Join(p.all(), p.tar.Close())
}

type packer struct {
	Choice
	tar   *tar.Writer // nil: it only counts
	size  int64
	done  map[string]bool   // paths that are in the bundle
	names map[uint64]string // of the files with several
	area  string
	own   bool // the job has its own
	known origins
	root  beneath.Handle // a descriptor of it, or of what stands for it

	searched map[string]bool // directories of a machine's area
	examined int             // names in them
}

// entryCost is what a name counts for, in bytes, so that their number has a bound too.
const entryCost = 8 << 10

// cost returns what an entry counts for. A header may claim any size, and no sum is to overflow.
func cost(h *tar.Header) int64 {
	n := min(max(h.Size, 0), Most) + entryCost
	for key, value := range h.PAXRecords {
		if strings.HasPrefix(key, xattrRecord) {
			n += int64(len(key) + len(value))
		}
	}
	return n
}

func (p *packer) all() error {
	p.done = map[string]bool{}
	if p.Layer != "" {
		return p.layer()
	}
	for _, p.area = range Areas {
		if slices.Contains(p.Kept, p.area) {
			continue
		}
		dir, own := p.area, p.Own.has(p.area)
		if own {
			dir = p.Own.dir(p.area)
		}
		fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			if err == unix.ENOENT && !own { // a machine need not have both
				continue
			}
			return &os.PathError{Op: "open", Path: dir, Err: err}
		}
		p.root, p.own, p.names = beneath.Handle(fd), own, map[uint64]string{}
		if own {
			p.known = p.Own.origins(p.area)
			err = p.add(".", true)
		} else {
			err = p.choose()
		}
		p.root.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

// open opens a name of the area; it is nil where that is gone or leads elsewhere.
func (p *packer) open(name string, flags int) (*os.File, error) {
	fd, err := p.root.OpenPath(name, flags|unix.O_NOFOLLOW, beneath.SameMount)
	switch err {
	case nil:
		return fd.OSFile(name), nil
	case unix.ENOENT, unix.ENOTDIR, unix.ELOOP, unix.EXDEV:
		return nil, nil
	}
	return nil, &os.PathError{Op: "open", Path: filepath.Join(p.area, name), Err: err}
}

func statAt(dir *os.File, name string) (*unix.Statx_t, error) {
	var st unix.Statx_t
	return &st, unix.Statx(int(dir.Fd()), name, unix.AT_EMPTY_PATH|unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &st)
}

// add adds a name, after the directories above it.
func (p *packer) add(name string, whole bool) error {
	path := filepath.Join(p.area, name)
	if !p.done[path] {
		if up := filepath.Dir(name); up != "." {
			if err := p.add(up, false); err != nil {
				return err
			}
		}
		if err := p.entry(name, path); err != nil {
			return err
		}
	}
	if whole {
		return p.each(name, func(_ *unix.Statx_t, name string, _ *unix.Statx_t) error { return p.add(name, true) })
	}
	return nil
}

func (p *packer) entry(name, path string) error {
	f, err := p.open(name, unix.O_PATH)
	if f == nil {
		return err
	}
	defer f.Close()
	st, err := statAt(f, "")
	if err != nil {
		return err
	}
	h := &tar.Header{Name: path, Mode: int64(st.Mode &^ unix.S_IFMT), Uid: int(st.Uid), Gid: int(st.Gid), ModTime: time.Unix(st.Mtime.Sec, int64(st.Mtime.Nsec)), Format: tar.FormatPAX}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		h.Typeflag = tar.TypeDir
	case unix.S_IFCHR:
		if h.Typeflag = tar.TypeChar; p.Layer == "" { // in a layer it is a whiteout
			return nil
		}
	case unix.S_IFIFO:
		h.Typeflag = tar.TypeFifo
	case unix.S_IFLNK:
		b := make([]byte, unix.PathMax)
		n, err := unix.Readlinkat(int(f.Fd()), "", b)
		if err != nil {
			return err
		}
		h.Typeflag, h.Linkname = tar.TypeSymlink, string(b[:n])
	case unix.S_IFREG:
		// A copy is to lend nobody's rights but the user's: its contents are read later than its
		// mode, and the mount here may not heed that.
		if p.UID != 0 {
			if h.Mode &^= unix.S_ISGID; st.Uid != p.UID {
				h.Mode &^= unix.S_ISUID
			}
		}
		if h.Linkname = p.names[st.Ino]; h.Linkname != "" {
			h.Typeflag = tar.TypeLink
		} else {
			h.Typeflag, h.Size, p.names[st.Ino] = tar.TypeReg, int64(st.Size), path
		}
	default: // a socket is bound anew
		return nil
	}
	p.done[path], h.PAXRecords = true, p.known.records(path, st, p.own)
	if p.Layer != "" && h.Typeflag == tar.TypeDir && isOpaque(f) {
		h.PAXRecords = map[string]string{recordOpaque: "y"}
	}
	if (h.Typeflag == tar.TypeReg || h.Typeflag == tar.TypeDir) && name != "." {
		if err := readXattrs(f, h); err != nil {
			return err
		}
	}
	var data *os.File
	var extents []extent
	if h.Size > 0 {
		if data, err = os.OpenFile("/proc/self/fd/"+strconv.Itoa(int(f.Fd())), os.O_RDONLY|unix.O_NOATIME, 0); err != nil { // else it would count as used
			return err
		}
		defer data.Close()
		if st.Blocks*512 < st.Size {
			if extents, err = sparsen(h, data); err != nil {
				return err
			}
		}
	}
	if p.size += cost(h); p.size > Most {
		return errs.E(errs.NotSupported, "", "", "more than %d MiB in %s may belong to the job, including %s", Most>>20, p.area, path)
	}
	if p.tar == nil {
		return nil
	}
	if err := p.tar.WriteHeader(h); err != nil || h.Size == 0 {
		return err
	}
	if h.Typeflag == typeSparse {
		return packExtents(p.tar, data, extents)
	}
	return extent{0, h.Size}.copy(p.tar, data)
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// Unpack makes the job's own areas of a bundle, and sees that the paths which it holds are there.
// group gives the number here of a group in the bundle.
func (o Own) Unpack(r io.Reader, held []string, group func(uint32) uint32) error {
	var dirs []*tar.Header
	records := map[string]map[string]string{}
	if err := readBundle(r, group, func(h *tar.Header, data io.Reader) error {
		if h.Typeflag == tar.TypeDir {
			dirs = append(dirs, h)
		}
		records[h.Name] = nil
		if of := h.PAXRecords[recordOf]; of != "" && len(of) < entryCost {
			records[h.Name] = map[string]string{recordOf: of, recordSame: h.PAXRecords[recordSame]}
		}
		return o.place(h, data)
	}); err != nil {
		return err
	}
	for _, h := range dirs { // what was put into them has changed their times
		_ = o.at(h.Name, func(d destination) error { return touch(d, h.ModTime) })
	}
	for _, name := range held {
		if err := o.at(name, destination.checkNoLink); name != area(name) && err != nil {
			return errs.E(errs.Busy, "", "", "%s has just been replaced", name)
		}
	}
	return o.remember(records)
}

// readBundle calls place for each entry.
func readBundle(r io.Reader, group func(uint32) uint32, place func(*tar.Header, io.Reader) error) error {
	var size int64
	for t := tar.NewReader(r); ; {
		h, err := t.Next()
		if err == io.EOF {
			return nil
		}
		if err == nil {
			if size += cost(h); size > Most {
				return errs.E(errs.Corrupt, "", "", "the job's temporary files are more than %d MiB", Most>>20)
			}
			h.Gid = int(group(uint32(h.Gid)))
			err = place(h, t)
		}
		if err != nil {
			return errs.Wrap(err, "copy the job's temporary files", "")
		}
	}
}

// at calls f with the place of one of the job's paths in its own area. The parent directory must exist.
func (o Own) at(name string, f func(destination) error) error {
	a := area(name)
	if a == "" || filepath.Clean(name) != name {
		return errs.E(errs.Corrupt, "", "", "%q is not a temporary file", name)
	}
	top, err := o.make(a)
	if err != nil {
		return err
	}
	fd, err := unix.Open(top, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0) // the machine's area may be a link
	if err != nil {
		return beneath.PathError("open", top, err)
	}
	defer unix.Close(fd)
	below := filepath.Join(".", name[len(a):])
	dir, err := beneath.Handle(fd).OpenPath(filepath.Dir(below), unix.O_PATH, 0)
	if err != nil {
		return errs.E(errs.Corrupt, "", "", "the parent directory of %q is missing or is a link", name)
	}
	defer dir.Close()
	return f(destination{dir.At(filepath.Base(below)), filepath.Join(top, below)})
}

// place makes one entry of a bundle.
func (o Own) place(h *tar.Header, data io.Reader) error {
	return o.at(h.Name, func(d destination) error {
		switch {
		case h.Name == area(h.Name):
			return nil
		case h.Typeflag == tar.TypeLink:
			return o.at(h.Linkname, d.linkTo)
		}
		return d.create(h, data)
	})
}

// Nameless returns a new file in /tmp that has no name, with these contents, mode and owner. It
// lends nobody's rights: the original may have been of a mount that does not heed set-id bits.
func Nameless(data io.Reader, mode, uid, gid uint32) (*os.File, error) {
	f, err := os.CreateTemp(Areas[0], Prefix)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err = os.Remove(f.Name()); err == nil {
		_, err = io.Copy(f, data)
	}
	if err = errors.Join(err, f.Chown(int(uid), int(gid)), unix.Fchmod(int(f.Fd()), mode&0o777)); err != nil {
		return nil, err
	}
	return os.Open("/proc/self/fd/" + strconv.Itoa(int(f.Fd()))) // a program cannot be run from a file that is open for writing
}
