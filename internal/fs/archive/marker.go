package archive

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// A mark is the directory that a receiver keeps in the volume's root while it works. Any user can choose
// such a name, so the name is not enough: only a private directory of root that holds the lock file is a mark.

// Unfinished begins the name of a mark. Files that are not in their place yet are below it.
const Unfinished = "unum-receive.unfinished"

// Names in a mark; the others are numbers of files that have no name at the moment.
const (
	nameLock  = "lock"
	nameNew   = "new"   // a directory that cannot be made in its place: see moveDir
	nameFiles = "files" // a whole backup, until it is complete
)

func markName(name string) bool { return name == Unfinished || strings.HasPrefix(name, Unfinished+"-") }

func markMode(mode uint32) bool { return mode&(unix.S_IFMT|0o077) == unix.S_IFDIR }

// markIn returns the name of a mark in the root of v, or "".
func markIn(v meta.View, root ids.Inode) (string, error) {
	for after := Unfinished[:len(Unfinished)-1]; ; {
		ents, err := v.ReadDir(root, after, pageNames)
		if err != nil || len(ents) == 0 {
			return "", err
		}
		for _, e := range ents {
			if after = e.Name; after >= Unfinished+"." { // '.' follows '-'
				return "", nil
			}
			if !markName(e.Name) {
				continue
			}
			a, err := v.GetAttr(e.Ino)
			if err != nil {
				return "", err
			}
			if a.Uid != 0 || !markMode(a.Mode) {
				continue
			}
			if _, locked, err := named(v, e.Ino, nameLock); err != nil || locked {
				return e.Name, err
			}
		}
	}
}

// isMark reports whether a name in the target's root is a mark.
func (t *Target) isMark(name string) (bool, error) {
	if !markName(name) {
		return false, nil
	}
	f, err := beneath.File{Handle: t.fd()}.Child(name)
	if err = errors.Unwrap(err); err == nil {
		defer f.Close()
		if int(f.Uid) != os.Geteuid() || !markMode(f.Mode) {
			return false, nil
		}
		_, err = f.Lstat(nameLock)
	}
	if err == unix.ENOENT {
		return false, nil
	}
	return err == nil, errs.Wrap(err, "open", name)
}

// look finds the marks that interrupted receivers have left. Class Busy: a receiver is at work.
func (t *Target) look() error {
	names, err := t.names()
	if err != nil {
		return err
	}
	t.before = nil
	for _, n := range names {
		is, err := t.isMark(n)
		if err != nil {
			return err
		}
		if !is || n == t.name {
			continue
		}
		l, err := t.locked(n)
		if err != nil {
			return err
		}
		l.Close()
		t.before = append(t.before, n)
	}
	return nil
}

// locked returns the lock of a mark, or an error of class Busy.
func (t *Target) locked(name string) (*os.File, error) {
	dir, err := openSubdir(t.fd(), name)
	if err != nil {
		return nil, errs.Wrap(err, "open", name)
	}
	defer dir.Close()
	fd, err := dir.Open(nameLock, unix.O_CREAT|unix.O_RDWR, 0o600)
	if err != nil {
		return nil, errs.Wrap(err, "open", name)
	}
	f := fd.OSFile(nameLock)
	if err := unix.Flock(int(fd), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		if err == unix.EWOULDBLOCK {
			err = errs.E(errs.Busy, "", "", "another backup is being received there").WithRemedy("wait for it to finish")
		}
		return nil, err
	}
	return f, nil
}

// begin marks the volume as being changed.
func (t *Target) begin() error {
	names, err := t.names()
	if err != nil {
		return err
	}
	name := Unfinished
	for i := 2; slices.Contains(names, name); i++ {
		name = fmt.Sprintf("%s-%d", Unfinished, i)
	}
	if err := t.fd().Mkdir(name, 0o700); err != nil {
		return errs.Wrap(err, "create", name)
	}
	t.name = name
	if t.lock, err = t.locked(name); err == nil {
		err = t.look() // another receiver may have started since Open
	}
	if err != nil {
		t.name, t.before = "", nil
		return errors.Join(err, removeAll(t.fd(), name))
	}
	fd, err := t.fd().Open(name, unix.O_DIRECTORY, 0)
	t.mark = fd.OSFile(name)
	return err
}

// vacate renames the target's own mark if the backup has a file of that name.
func (t *Target) vacate(name string) error {
	if name != t.name {
		return nil
	}
	other := Unfinished + "-" + rand.Text()
	if err := t.fd().Rename(name, t.fd(), other); err != nil {
		return errs.Wrap(err, "rename", name)
	}
	t.name = other
	return nil
}

// Clear removes what is left of this backup and of earlier ones that were interrupted.
func (t *Target) Clear() error { return t.unmark(append(slices.Clone(t.before), t.name)) }

// unmark removes those of names that are still marks: a backup may have replaced one. The lock goes last,
// so that what an interruption leaves is still recognized.
func (t *Target) unmark(names []string) error {
	for _, name := range names {
		is, err := t.isMark(name)
		if err != nil {
			return err
		}
		if !is {
			continue
		}
		dir, err := openSubdir(t.fd(), name)
		if err != nil {
			return err
		}
		inside, err := dir.Names()
		for _, n := range inside {
			if n != nameLock && err == nil {
				err = removeAll(dir, n)
			}
		}
		if err := errors.Join(err, dir.Close()); err != nil {
			return err
		}
		if err := removeAll(t.fd(), name); err != nil {
			return err
		}
	}
	return nil
}
