package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// source opens what a mount shows, and creates it if need be.
func (s *Set) source(image int, m jobstate.Mount) (file, error) {
	fill := &filler{Set: s, privileged: s.Owner.UID == 0 && s.RunsAs.UID == 0 && m.Kind == jobstate.VolumeMount}
	switch model, err := inImage(image, m.Target); {
	case err == nil:
		defer model.close()
		fill.wantsFile = !model.isDir()
		if model.isDir() && !m.NoCopy && s.mapping().Owns(model.Uid) {
			fill.model = &model
		}
	case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTDIR):
		return model, err
	}
	root, err := file{fd: unix.AT_FDCWD}.child("/")
	if err != nil {
		return root, err
	}
	defer root.close()
	if m.Kind == jobstate.BindMount {
		return fill.open(root, m.Source, m.Create)
	}
	store, err := fill.open(root, s.Store, false)
	if err != nil {
		return store, err
	}
	defer store.close()
	if store.Uid != s.Owner.UID || store.Mode&0o022 != 0 {
		return store, fmt.Errorf("%s must be a directory that only its user can change", s.Store)
	}
	v, err := fill.inStore(store, m)
	if err != nil {
		return v, err
	}
	if err = fill.keepOwner(store, v, m); err != nil {
		v.close()
	}
	return v, err
}

func (c *filler) inStore(store file, m jobstate.Mount) (file, error) {
	if m.Subpath != "" {
		return c.open(store, path.Join(m.Source, m.Subpath), m.Create)
	}
	return c.volume(store, m.Source)
}

// open resolves a path with the owner's rights.
func (c *filler) open(root file, path string, create bool) (file, error) {
	return walker{follow: c.checkLink, open: func(dir file, name string, last bool) (file, error) {
		f, err := c.lookup(dir, name)
		switch {
		case !create || c.wantsFile || !errors.Is(err, fs.ErrNotExist):
			return f, err
		case last && c.model != nil:
			err = c.create(dir, name)
		default:
			err = pathError("create", f.path, c.mkdir(dir, name))
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return f, err
		}
		return c.lookup(dir, name)
	}}.walk(root, path)
}

func (s *Set) mkdir(dir file, name string) error {
	if err := s.asOwnerIn(dir, func() error { return unix.Mkdirat(dir.fd, name, 0o755) }); err != nil || s.RunsAs.UID == 0 {
		return err
	}
	f, err := dir.child(name)
	if err != nil {
		return err
	}
	defer f.close()
	if !f.isDir() || f.Uid != 0 || !isEmpty(f) { // it was replaced meanwhile
		return unix.EEXIST
	}
	return unix.Fchownat(f.fd, "", int(s.RunsAs.UID), int(s.RunsAs.GID), unix.AT_EMPTY_PATH)
}

func (s *Set) lookup(dir file, name string) (f file, err error) {
	err = s.asOwnerIn(dir, func() error {
		f, err = dir.child(name)
		return err
	})
	return f, err
}

// checkLink refuses a link by which another user, or a container with its owner's UID, could redirect a mount.
func (s *Set) checkLink(link file, target string) error {
	writable := Shared(link.path) || Within(link.path, s.Store) ||
		slices.ContainsFunc(s.List, func(m jobstate.Mount) bool { return Writes(m) && Within(path.Dir(link.path), m.Source) })
	switch {
	case link.Uid != 0 && link.Uid != s.Owner.UID:
		return fmt.Errorf("%s is another user's symbolic link; mount its target instead", link.path)
	case writable && (path.IsAbs(target) || slices.Contains(strings.Split(target, "/"), "..")):
		return fmt.Errorf("%s is a symbolic link that leaves its directory; mount its target instead", link.path)
	}
	return nil
}
