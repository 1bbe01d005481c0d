package beneath

import (
	"cmp"

	"golang.org/x/sys/unix"
)

// Removal is the caller's policy for RemoveAll.
type Removal struct {
	// Enter, if set, is called before a directory is emptied. An error keeps the directory's content.
	Enter func(parent, dir Handle) error
	// BestEffort continues after an error, and lists each directory only once. Otherwise the first error ends the removal.
	BestEffort bool
}

// RemoveAll removes a file, or a directory with its content. A name that does not exist is no error.
func (h Handle) RemoveAll(name string, r Removal) error {
	err := h.Unlink(name)
	if err == unix.ENOENT {
		return nil
	}
	if err != unix.EISDIR && err != unix.EPERM {
		return err
	}
	if err = r.empty(h, name); err != nil && !r.BestEffort {
		return err
	}
	if failed := h.Rmdir(name); failed != nil {
		return cmp.Or(err, failed)
	}
	return nil
}

// empty removes the content of a directory.
func (r Removal) empty(parent Handle, name string) error {
	dir, err := parent.Open(name, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	if r.Enter != nil {
		if err := r.Enter(parent, dir); err != nil {
			return err
		}
	}
	for { // a listing may end early while names are removed
		names, err := dir.Names()
		for _, n := range names {
			if err == nil || r.BestEffort {
				err = cmp.Or(err, dir.RemoveAll(n, r))
			}
		}
		if err != nil || len(names) == 0 || r.BestEffort {
			return err
		}
	}
}
