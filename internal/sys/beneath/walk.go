package beneath

import (
	"io/fs"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// MaxLinks bounds the symbolic links in a path, as in Linux.
const MaxLinks = 40

// File is an O_PATH descriptor, with the path and the attributes that it had when it was opened.
type File struct {
	Handle
	Path string
	unix.Stat_t
}

// PathError adds an operation and a path to an error. It returns nil for nil.
func PathError(op, path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: path, Err: err}
}

// Child opens one name, without following it. The result has its Path even after an error.
func (f File) Child(name string) (File, error) {
	child := File{Path: path.Join(f.Path, name)}
	var err error
	if child.Handle, err = f.Open(name, unix.O_PATH, 0); err == nil {
		if child.Stat_t, err = child.Stat(); err != nil {
			child.Close()
		}
	}
	return child, PathError("open", child.Path, err)
}

// Kind returns the type bits of the mode.
func (f File) Kind() uint32 { return f.Mode & unix.S_IFMT }

// IsDir reports whether the file is a directory.
func (f File) IsDir() bool { return f.Kind() == unix.S_IFDIR }

// Readlink returns the target of a symbolic link.
func (f File) Readlink() (string, error) {
	b := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(int(f.Handle), "", b)
	return string(b[:max(n, 0)]), PathError("read", f.Path, err)
}

// Walker resolves a path name by name, for callers that create or check files on the way. It treats its root as a
// chroot would. For ".." it returns to a directory that it still holds open, so no rename can lead it out.
type Walker struct {
	// Open returns dir.Child(name), and may create the file first. last says that no name follows.
	Open func(dir File, name string, last bool) (File, error)
	// Follow, if set, may refuse a symbolic link. The link's descriptor is already closed.
	Follow func(link File, target string) error
}

// Walk opens the path rest below root.
func (w Walker) Walk(root File, rest string) (File, error) {
	top, err := root.Child(".")
	if err != nil {
		return top, err
	}
	stack := []File{top}
	keep := func(n int) {
		for _, f := range stack[n:] {
			f.Close()
		}
		stack = stack[:n]
	}
	defer keep(0)
	for links := 0; rest != ""; {
		var name string
		if name, rest, _ = strings.Cut(rest, "/"); name == ".." {
			keep(max(len(stack)-1, 1))
			continue
		} else if name == "" || name == "." {
			continue
		}
		f, err := w.Open(stack[len(stack)-1], name, strings.Trim(rest, "/") == "")
		if err != nil {
			return f, err
		} else if f.Kind() != unix.S_IFLNK {
			stack = append(stack, f)
			continue
		}
		target, err := f.Readlink()
		f.Close()
		if links++; links > MaxLinks {
			err = PathError("open", f.Path, unix.ELOOP)
		} else if err == nil && w.Follow != nil {
			err = w.Follow(f, target)
		}
		if err != nil {
			return f, err
		}
		if rest = target + "/" + rest; path.IsAbs(target) {
			keep(1)
		}
	}
	last := stack[len(stack)-1]
	stack = stack[:len(stack)-1]
	return last, nil
}
