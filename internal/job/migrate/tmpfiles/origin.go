package tmpfiles

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// What a job leaves at its end must not be taken for something else. A copy that it has never used
// may be of another job's half written file, and its own old file is no result. So an own area
// remembers where each copy is from.

// Records of an entry of a bundle.
const (
	recordOf   = "UNUM.of"   // the stamp of the file in a machine's area from which it was first copied
	recordSame = "UNUM.same" // it has not been used since
)

// origin is what an own area knows of one of its names.
type origin struct {
	Of   string // as recordOf
	Same string // the stamp that it has here for as long as it is unchanged; "": it was changed before
	Ino  uint64 // of the copy, to recognize it after a rename; 0: an older release unpacked it
}

// origins are those of an own area, by the job's paths.
type origins map[string]origin

// stamp tells a file from all others on all machines, and from itself after a change.
func stamp(st *unix.Statx_t) string {
	return fmt.Sprint(clock.BootID(), " ", st.Dev_major, st.Dev_minor, st.Ino, st.Size, st.Ctime.Sec, st.Ctime.Nsec, st.Mtime.Sec, st.Mtime.Nsec)
}

// unused is a stamp that changes also when a file is read or mapped: in memory, as /dev/shm is, what
// is written through a mapping need change no other time.
func unused(st *unix.Statx_t) string {
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return stamp(st)
	}
	return fmt.Sprint(stamp(st), " ", st.Atime.Sec, st.Atime.Nsec)
}

// stampAt returns a stamp of a path, which is not followed if it is a link; "-" if there is nothing.
func stampAt(path string, kind func(*unix.Statx_t) string) string {
	st, err := lstat(path)
	if err != nil {
		return "-"
	}
	return kind(st)
}

func lstat(path string) (*unix.Statx_t, error) {
	var st unix.Statx_t
	return &st, unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW|unix.AT_STATX_DONT_SYNC, unix.STATX_BASIC_STATS, &st)
}

func (o Own) originsFile(area string) string { return filepath.Join(area, string(o), "origins") }

// origins reads them. What cannot be read is unknown, and so is kept as the job's own.
func (o Own) origins(area string) (known origins) {
	if f, err := os.Open(o.originsFile(area)); err == nil {
		defer f.Close()
		gob.NewDecoder(f).Decode(&known)
	}
	return known
}

// records returns those of a file that is packed, from an own area or a machine's.
func (known origins) records(path string, st *unix.Statx_t, own bool) map[string]string {
	switch was, is := known[path]; {
	case !own:
		return map[string]string{recordOf: stamp(st), recordSame: "1"}
	case !is || was.Of == "":
		return nil
	case was.Same == unused(st):
		return map[string]string{recordOf: was.Of, recordSame: "1"}
	default:
		return map[string]string{recordOf: was.Of}
	}
}

// remember notes the origins of what has just been unpacked, by the records of its paths.
func (o Own) remember(records map[string]map[string]string) (err error) {
	for _, a := range Areas {
		known := origins{}
		for path, r := range records {
			if area(path) != a {
				continue
			}
			st, serr := lstat(filepath.Join(o.dir(a), path[len(a):]))
			if serr != nil {
				return errs.Wrap(serr, "examine the copy of", path)
			}
			from := origin{Of: r[recordOf], Ino: st.Ino}
			if r[recordSame] != "" {
				from.Same = unused(st)
			}
			known[path] = from
		}
		if len(known) == 0 {
			continue
		}
		f, cerr := os.Create(o.originsFile(a))
		if cerr != nil {
			return cerr
		}
		err = errors.Join(err, gob.NewEncoder(f).Encode(known), f.Close())
	}
	return err
}

// unchanged reports whether a name of the own area dir, with all below it, is as it was first copied.
func (known origins) unchanged(area, dir, name string) bool {
	same := true
	filepath.WalkDir(filepath.Join(dir, name), func(path string, _ fs.DirEntry, err error) error {
		if same = err == nil && known[area+path[len(dir):]].Same == stampAt(path, unused); !same {
			return fs.SkipAll
		}
		return nil
	})
	return same
}
