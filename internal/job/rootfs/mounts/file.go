package mounts

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/signals"
)

// maxLinks bounds the symbolic links in a path, as in Linux.
const maxLinks = 40

// file is an O_PATH descriptor, with the attributes that it had when it was opened.
type file struct {
	fd   int
	path string
	unix.Stat_t
}

func pathError(op, path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: path, Err: err}
}

// child opens one name, without following it.
func (dir file) child(name string) (file, error) {
	f := file{path: path.Join(dir.path, name)}
	err := signals.Retry(func() (err error) {
		if f.fd, err = unix.Openat(dir.fd, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err != nil {
			return err
		}
		if err = unix.Fstat(f.fd, &f.Stat_t); err != nil {
			f.close()
		}
		return err
	})
	return f, pathError("open", f.path, err)
}

func (f file) close()       { unix.Close(f.fd) }
func (f file) kind() uint32 { return f.Mode & unix.S_IFMT }
func (f file) isDir() bool  { return f.kind() == unix.S_IFDIR }

// proc returns a path that leads to this very file.
func (f file) proc() string { return fmt.Sprint("/proc/self/fd/", f.fd) }

func (dir file) list() ([]fs.DirEntry, error) { return os.ReadDir(dir.proc()) }

func (f file) readlink() (string, error) {
	b := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(f.fd, "", b)
	return string(b[:max(n, 0)]), pathError("read", f.path, err)
}

// rename replaces nothing.
func (dir file) rename(name string, to file, newName string) error {
	return pathError("create", path.Join(to.path, newName),
		signals.Retry(func() error { return unix.Renameat2(dir.fd, name, to.fd, newName, unix.RENAME_NOREPLACE) }))
}

// walker resolves a path name by name, and never leaves its root.
type walker struct {
	open   func(dir file, name string, last bool) (file, error)
	follow func(link file, target string) error // nil: any link may be followed
}

func (w walker) walk(root file, rest string) (file, error) {
	top, err := root.child(".")
	if err != nil {
		return top, err
	}
	stack := []file{top}
	keep := func(n int) {
		for _, f := range stack[n:] {
			f.close()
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
		f, err := w.open(stack[len(stack)-1], name, strings.Trim(rest, "/") == "")
		if err != nil {
			return f, err
		} else if f.kind() != unix.S_IFLNK {
			stack = append(stack, f)
			continue
		}
		target, err := f.readlink()
		f.close()
		if links++; links > maxLinks {
			err = pathError("open", f.path, unix.ELOOP)
		} else if err == nil && w.follow != nil {
			err = w.follow(f, target)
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

// inImage opens a path as a program in the image would.
func inImage(image int, path string) (file, error) {
	return walker{open: func(dir file, name string, _ bool) (file, error) { return dir.child(name) }}.walk(file{fd: image, path: "/"}, path)
}
