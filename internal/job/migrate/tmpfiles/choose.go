package tmpfiles

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Linux does not record who changed a file, and its owner and modification time prove nothing: tar
// sets both. So this file chooses by the change time, which no program can set, and by permissions.

// maxSearched bounds the names in a machine's area that are examined for one move: the job is frozen meanwhile.
const maxSearched = 1_000_000

// choose adds what may be the job's of a machine's area.
func (p *packer) choose() error {
	p.searched, p.examined = map[string]bool{}, 0
	if err := p.search(".", true); err != nil {
		return err
	}
	for _, path := range append([]string{filepath.Clean(p.Temp)}, p.Held...) {
		if area(path) != p.area || path == p.area {
			continue
		}
		name := path[len(p.area)+1:]
		if err := errors.Join(p.add(name, false), p.search(name, false)); err != nil {
			return err
		}
	}
	return nil
}

// search adds what the job may have changed below a directory, at any depth. visible says that the
// job's user can list every directory above it.
func (p *packer) search(name string, visible bool) error {
	if p.searched[name] {
		return nil
	}
	p.searched[name] = true
	return p.each(name, func(dir *unix.Statx_t, name string, st *unix.Statx_t) error {
		if strings.HasPrefix(name, Prefix) && !strings.Contains(name, "/") {
			return nil
		}
		if p.examined++; p.examined > maxSearched {
			return errs.E(errs.NotSupported, "", "", "%s has more than %d names, too many to search for the job's files", p.area, maxSearched)
		}
		visible := visible && p.may(dir, unix.R_OK)
		switch format := st.Mode & unix.S_IFMT; {
		case format == unix.S_IFDIR && p.owns(st) && p.placed(dir, st):
			return p.add(name, true)
		case format == unix.S_IFDIR && p.may(st, unix.X_OK):
			return p.search(name, visible)
		case format == unix.S_IFDIR, format == unix.S_IFSOCK, !p.recent(st.Ctime):
			return nil
		case p.owns(st):
			return p.add(name, false)
		}
		readable := visible && p.may(st, unix.R_OK)
		writable := st.Mode&unix.S_IFMT == unix.S_IFREG && p.may(st, unix.W_OK)
		renamable := p.owns(dir) || p.may(dir, unix.W_OK) && dir.Mode&unix.S_ISVTX == 0
		switch {
		case readable && (writable || renamable):
			return p.add(name, false)
		case writable: // Unum does not copy on a user's behalf what that user cannot read
			return errs.E(errs.NotSupported, "", "", "it may have written to %s, another user's file that is not copied because the job's user cannot list or read it", filepath.Join(p.area, name))
		}
		return nil
	})
}

func (c Choice) recent(at unix.StatxTimestamp) bool {
	return !time.Unix(at.Sec, int64(at.Nsec)).Before(c.Since)
}

// placed reports whether a directory was made or may have been renamed since the job began. A change
// of its entries sets both of its times, which hides an earlier rename; the only trace is then the
// parent's change time. That is weak evidence, so it counts only for the user's own directories, even
// if the user is root.
func (c Choice) placed(parent, st *unix.Statx_t) bool {
	return c.recent(st.Ctime) && (st.Mask&unix.STATX_BTIME == 0 || c.recent(st.Btime) || st.Ctime != st.Mtime ||
		st.Uid == c.UID && c.recent(parent.Ctime))
}

// owns reports whether the job has an owner's rights to a file. Root can give its files to anybody.
func (c Choice) owns(st *unix.Statx_t) bool { return c.UID == 0 || st.Uid == c.UID }

// may reports whether a file's mode grants the job an access, such as unix.R_OK.
func (c Choice) may(st *unix.Statx_t, access uint16) bool {
	if slices.Contains(c.Groups, st.Gid) {
		access <<= 3
	}
	return c.owns(st) || st.Mode&access != 0
}

// each calls visit for the entries of a directory. It does nothing for another kind of file.
func (p *packer) each(name string, visit func(dir *unix.Statx_t, name string, st *unix.Statx_t) error) error {
	dir, err := p.open(name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOATIME) // else old directories would never expire
	if dir == nil {
		return err
	}
	defer dir.Close()
	self, err := statAt(dir, "")
	if err != nil {
		return err
	}
	names, err := dir.Readdirnames(-1)
	if errors.Is(err, os.ErrNotExist) { // it has just been removed
		return nil
	}
	for _, n := range names {
		if st, gone := statAt(dir, n); err == nil && gone == nil {
			err = visit(self, filepath.Join(name, n), st)
		}
	}
	return err
}
