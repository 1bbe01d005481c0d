package tmpfiles

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// fate is what Leave does with a top-level name of an own area.
type fate int

const (
	keep    fate = iota // it stays in the private directory
	discard             // it holds nothing that the original lacks
	publish             // it moves to the machine's area if the name is free
	replace             // it takes the place of its original
)

// Leave moves the files that an ended job made or changed from its own areas to the machine's, and
// discards the copies that it did not use. A modified file replaces its original only if that is
// unchanged and no process has it open. A tree that holds copies of another user's files is not
// moved, because their numeric owner may be someone else here. Whatever is not moved stays in a
// private directory of the user; Leave returns those directories.
func (o Own) Leave(uid int) (kept []string, err error) {
	for _, a := range Areas {
		if !o.has(a) {
			continue
		}
		dir, outer := o.dir(a), filepath.Join(a, string(o))
		es, rerr := os.ReadDir(dir)
		err = errors.Join(err, rerr)
		known := o.origins(a)
		os.Remove(o.originsFile(a))
		fates := known.judge(a, dir, es, uid)
		for i, e := range es {
			from, to := filepath.Join(dir, e.Name()), filepath.Join(a, e.Name())
			if fates[i] != discard && e.Type().IsRegular() {
				fates[i] = againstOriginal(from, to, known[to].Of, uid, fates[i])
			}
			switch fates[i] {
			case discard:
				err = errors.Join(err, os.RemoveAll(from))
			case replace:
				unix.Rename(from, to)
			case publish:
				unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
			}
			unix.Rmdir(from) // an empty directory, such as each Java program leaves, is not worth keeping
		}
		if os.Remove(dir) == nil {
			err = errors.Join(err, os.Remove(outer))
			continue
		}
		// The sticky bit marks it as no longer an own area, even if the user is root.
		kept, err = append(kept, dir), errors.Join(err, os.Chmod(outer, 0o700|os.ModeSticky), os.Chown(outer, uid, -1))
	}
	return kept, err
}

// judge returns the fates of the top-level names of the own area dir. It must see all of them before
// any is removed or renamed, which changes the stamp of every other link to the same file.
func (known origins) judge(area, dir string, es []os.DirEntry, uid int) []fate {
	copies := map[uint64]bool{}
	for _, from := range known {
		copies[from.Ino] = true
	}
	fates := make([]fate, len(es))
	for i, e := range es {
		if known.unchanged(area, dir, e.Name()) {
			fates[i] = discard
			continue
		}
		fates[i] = publish
		filepath.WalkDir(filepath.Join(dir, e.Name()), func(path string, _ fs.DirEntry, err error) error {
			st, serr := lstat(path)
			from, named := known[area+path[len(dir):]]
			if err != nil || serr != nil || int(st.Uid) != uid && (copies[st.Ino] || named && from.Ino == 0) {
				fates[i] = keep
				return fs.SkipAll
			}
			return nil
		})
	}
	return fates
}

// againstOriginal returns the fate of the regular file from if to is its original and still has the
// stamp of. If not, it returns otherwise.
func againstOriginal(from, to, of string, uid int, otherwise fate) fate {
	handle, err := os.OpenFile(to, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return otherwise
	}
	defer handle.Close()
	was, err := statAt(handle, "")
	switch {
	case err != nil || stamp(was) != of:
		return otherwise
	case was.Mode&unix.S_IFMT == unix.S_IFLNK:
		return replace
	case was.Mode&unix.S_IFMT != unix.S_IFREG:
		return keep
	}
	const flags = os.O_RDONLY | unix.O_NOATIME | unix.O_NONBLOCK // do not wait for another process's lease
	original, err := os.OpenFile("/proc/self/fd/"+strconv.Itoa(int(handle.Fd())), flags, 0)
	if err != nil {
		return keep
	}
	defer original.Close()
	copied, err := os.OpenFile(from, flags|unix.O_NOFOLLOW, 0)
	if err != nil {
		return keep
	}
	defer copied.Close()
	is, err := statAt(copied, "")
	if err != nil {
		return keep
	}
	if is.Mtime == was.Mtime && is.Size == was.Size {
		if !sameData(original, copied, int64(is.Size)) {
			return keep // a write through a mapping need change no time, so either may be the newer
		}
		mode := was.Mode
		if uid != 0 {
			mode &^= (unix.S_ISUID | unix.S_ISGID) &^ is.Mode // packing may have cleared them
		}
		if is.Mode == mode && is.Uid == was.Uid && is.Gid == was.Gid && sameXattrs(original, copied) {
			return discard
		}
	}
	if !soleOpener(original) {
		return keep
	}
	return replace
}

// soleOpener reports whether f is known to be the only open description of its file, mappings
// included: only then does Linux grant a write lease. If a process opens the file during the lease,
// this one gets SIGIO, which the Go runtime ignores.
func soleOpener(f *os.File) bool {
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return false
	}
	unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return true
}

// sameData reports whether two files of a size are known to have the same contents. It skips the
// holes that they share, which can be of any length.
func sameData(a, b *os.File, size int64) bool {
	x, y := make([]byte, 64<<10), make([]byte, 64<<10)
	for at := int64(0); at < size; {
		next := size
		for _, f := range []*os.File{a, b} {
			if data, err := f.Seek(at, unix.SEEK_DATA); err == nil && data >= at {
				next = min(next, data)
			} else if !errors.Is(err, unix.ENXIO) {
				return false
			}
		}
		n := min(size-next, int64(len(x)))
		_, aerr := io.ReadFull(io.NewSectionReader(a, next, n), x[:n])
		_, berr := io.ReadFull(io.NewSectionReader(b, next, n), y[:n])
		if aerr != nil || berr != nil || !bytes.Equal(x[:n], y[:n]) {
			return false
		}
		at = next + n
	}
	return true
}

func sameXattrs(a, b *os.File) bool {
	var x, y tar.Header
	return readXattrs(a, &x) == nil && readXattrs(b, &y) == nil && maps.Equal(x.PAXRecords, y.PAXRecords)
}
