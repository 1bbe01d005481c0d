package mounts

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/rootfs/attrs"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// LatePrefix begins the name of the directory that has the content for an existing volume. It remains as a mark.
const LatePrefix = ".filled-"

// abandonedAfter is the age at which an unfinished copy is removed although no other has succeeded.
const abandonedAfter = 30 * time.Minute

// filler creates one source. The owner may interfere with both the image and the copy, so it works on descriptors
// and uses root's rights only on files that it has found to be the owner's.
type filler struct {
	*Set
	model      *beneath.File // the image's directory, or nil
	wantsFile  bool          // the image has no directory but a file there
	privileged bool          // programs keep their set-ID bits and capabilities
}

// volume opens a named volume.
func (c *filler) volume(store beneath.File, name string) (beneath.File, error) {
	if unix.Faccessat(int(store.Handle), name, unix.F_OK, 0) == unix.ENOENT {
		_ = store.Rmdir(LatePrefix + name) // of an earlier volume, if any
	}
	v, err := c.open(store, name, true)
	if err != nil || !v.IsDir() || !c.mapping().Owns(v.Uid) {
		return v, err
	}
	if err = c.fillLate(store, LatePrefix+name, v); err != nil {
		v.Close()
	}
	return v, err
}

// fillLate fills a volume that is empty, for example because another image used it first.
func (c *filler) fillLate(store beneath.File, mark string, v beneath.File) error {
	content, err := store.Child(mark)
	if errors.Is(err, fs.ErrNotExist) {
		if c.model == nil || !isEmpty(v) {
			return nil
		}
		if v.Uid == c.Owner.UID && v.Mode&0o777 == 0o755 {
			if err := c.setAttributes(*c.model, v); err != nil {
				return err
			}
		}
		if isEmpty(*c.model) {
			return nil
		}
		if err = c.create(store, mark); err == nil {
			content, err = store.Child(mark)
		}
	}
	if err != nil {
		return err
	}
	defer content.Close()
	if !content.IsDir() || !c.mapping().Owns(content.Uid) {
		return beneath.PathError("open", content.Path, unix.EPERM)
	}
	entries, err := readDir(content)
	for _, e := range entries {
		if failed := rename(content, e.Name(), v, e.Name()); errors.Is(failed, fs.ErrExist) {
			c.remove(content, e.Name())
		} else if !errors.Is(failed, fs.ErrNotExist) { // else another replica has moved it
			err = errors.Join(err, failed)
		}
	}
	return err
}

func isEmpty(dir beneath.File) bool {
	f, err := os.Open(dir.ProcPath())
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = f.Readdirnames(1)
	return err == io.EOF
}

// WorkPrefix begins the names of the unfinished copies for a name.
func WorkPrefix(name string) string {
	return fmt.Sprintf(".unum-fill-%.8x-", sha256.Sum256([]byte(name)))
}

// create makes a copy of the model, unless another start does so first.
func (c *filler) create(dir beneath.File, name string) error {
	prefix := WorkPrefix(name)
	c.sweep(dir, prefix, abandonedAfter)
	work := prefix + rand.Text()
	err := c.copy(*c.model, dir, work)
	if err == nil {
		err = syncAll(dir)
	}
	if err == nil {
		err = rename(dir, work, dir, name)
	}
	if err != nil && unix.Faccessat(int(dir.Handle), name, unix.F_OK, 0) != nil {
		c.sweep(dir, work, 0)
		return fmt.Errorf("fill %s/%s from the image: %w", dir.Path, name, err)
	}
	c.sweep(dir, prefix, 0)
	return nil
}

// syncAll makes the files below dir durable. A disk needs syncfs, and the shared file system any fsync.
func syncAll(dir beneath.File) error {
	f, err := os.Open(dir.ProcPath())
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(f.Fd())), f.Sync(), f.Close())
}

// copy copies directories, files, links and pipes. Hard links become separate files.
func (c *filler) copy(from, dir beneath.File, name string) error {
	if !c.mapping().Owns(from.Uid) {
		return fmt.Errorf("%s belongs to another user", from.Path)
	}
	var create func() error
	switch from.Kind() {
	case unix.S_IFDIR:
		create = func() error { return dir.Mkdir(name, 0o700) }
	case unix.S_IFREG, unix.S_IFIFO:
		create = func() error { return dir.Mknod(name, from.Kind()|0o600, 0) }
	case unix.S_IFLNK:
		target, err := from.Readlink()
		if err != nil {
			return err
		}
		create = func() error { return dir.Symlink(target, name) }
	default:
		return nil
	}
	if err := c.asOwnerIn(dir, create); err != nil {
		return err
	}
	to, err := dir.Child(name)
	if err != nil {
		return err
	}
	defer to.Close()
	switch {
	case to.Uid != c.Owner.UID && !c.Subordinate.Has(to.Uid) || to.Kind() != from.Kind() || to.IsDir() && (to.Mode&0o077 != 0 || !isEmpty(to)):
		err = fmt.Errorf("%s was replaced meanwhile", to.Path)
	case from.IsDir():
		err = c.copyEntries(from, to)
	case from.Kind() == unix.S_IFREG:
		err = copyContent(from, to)
	}
	if err != nil {
		return err
	}
	return c.setAttributes(from, to)
}

func (c *filler) copyEntries(from, to beneath.File) error {
	entries, err := readDir(from)
	for _, e := range entries {
		f, err := from.Child(e.Name())
		if err != nil {
			return err
		}
		err = c.copy(f, to, e.Name())
		if f.Close(); err != nil {
			return err
		}
	}
	return err
}

func copyContent(from, to beneath.File) error {
	r, err := os.Open(from.ProcPath())
	if err != nil {
		return err
	}
	defer r.Close()
	w, err := os.OpenFile(to.ProcPath(), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = io.Copy(w, r)
	return errors.Join(err, w.Close())
}

func (c *filler) setAttributes(from, to beneath.File) error {
	if c.RunsAs.UID != 0 {
		from.Uid, from.Gid = c.RunsAs.UID, c.RunsAs.GID
	} else if c.Owner.UID != 0 && !c.Subordinate.Has(from.Gid) {
		from.Gid = c.Owner.GID
	}
	if err := to.Chown(int(from.Uid), int(from.Gid)); err != nil || to.Kind() == unix.S_IFLNK {
		return beneath.PathError("chown", to.Path, err)
	}
	mode := from.Mode & 0o7777
	if !to.IsDir() && !c.privileged {
		mode &^= unix.S_ISUID | unix.S_ISGID
	}
	err := errors.Join(to.Chmod(mode), to.SetTimes(from.Atim, from.Mtim))
	if value := make([]byte, 24); err == nil && c.privileged && mode&0o111 != 0 {
		if n, none := unix.Getxattr(from.ProcPath(), attrs.CapabilityName, value); none == nil {
			err = to.SetXattr(attrs.CapabilityName, value[:n])
		}
	}
	return beneath.PathError("set the attributes of", to.Path, err)
}

// sweep removes work directories of at least that age. What remains only takes space, so it ignores failures.
func (c *filler) sweep(dir beneath.File, prefix string, age time.Duration) {
	if dir.Uid != c.Owner.UID && !c.Subordinate.Has(dir.Uid) || dir.Mode&0o022 != 0 && dir.Mode&unix.S_ISVTX == 0 { // others could give any directory such a name
		return
	}
	entries, _ := readDir(dir)
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		if age > 0 {
			if st, err := dir.Lstat(e.Name()); err != nil || time.Since(time.Unix(st.Ctim.Unix())) < age {
				continue
			}
		}
		if aside := prefix + rand.Text(); rename(dir, e.Name(), dir, aside) == nil {
			c.remove(dir, aside)
		}
	}
}

// remove deletes a tree in one of the owner's directories, except for the content of other users' directories.
// What remains only takes space, so it ignores failures.
func (s *Set) remove(dir beneath.File, name string) {
	_ = dir.RemoveAll(name, beneath.Removal{BestEffort: true, Enter: func(_, dir beneath.Handle) error {
		st, err := dir.Stat()
		if err == nil && !s.mapping().Owns(st.Uid) {
			return unix.EPERM
		}
		return err
	}})
}
