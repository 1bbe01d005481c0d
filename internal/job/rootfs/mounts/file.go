package mounts

import (
	"io/fs"
	"os"
	"path"

	"github.com/unum-os/unum/internal/sys/beneath"
)

// readDir returns the entries of a directory, sorted by name.
func readDir(dir beneath.File) ([]fs.DirEntry, error) { return os.ReadDir(dir.ProcPath()) }

// rename replaces nothing.
func rename(dir beneath.File, name string, to beneath.File, newName string) error {
	return beneath.PathError("create", path.Join(to.Path, newName), dir.Rename(name, to.Handle, newName))
}

// rootAt returns an open directory as the start of a walk.
func rootAt(fd int) beneath.File { return beneath.File{Handle: beneath.Handle(fd), Path: "/"} }

// inImage opens a path as a program in the image would.
func inImage(image int, path string) (beneath.File, error) {
	return beneath.Walker{Open: func(dir beneath.File, name string, _ bool) (beneath.File, error) { return dir.Child(name) }}.Walk(rootAt(image), path)
}
