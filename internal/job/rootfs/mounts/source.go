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
	"github.com/unum-os/unum/internal/sys/beneath"
)

// source opens what a mount shows, and creates it if need be.
func (s *Set) source(image int, m jobstate.Mount) (beneath.File, error) {
	fill := &filler{Set: s, privileged: s.Owner.UID == 0 && s.RunsAs.UID == 0 && m.Kind == jobstate.VolumeMount}
	switch model, err := inImage(image, m.Target); {
	case err == nil:
		defer model.Close()
		fill.wantsFile = !model.IsDir()
		if model.IsDir() && !m.NoCopy && s.mapping().Owns(model.Uid) {
			fill.model = &model
		}
	case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTDIR):
		return model, err
	}
	fd, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return beneath.File{}, beneath.PathError("open", "/", err)
	}
	root := rootAt(fd)
	defer root.Close()
	if m.Kind == jobstate.BindMount {
		return fill.open(root, m.Source, m.Create)
	}
	store, err := fill.open(root, s.Store, false)
	if err != nil {
		return store, err
	}
	defer store.Close()
	if store.Uid != s.Owner.UID || store.Mode&0o022 != 0 {
		return store, fmt.Errorf("%s must be a directory that only its user can change", s.Store)
	}
	v, err := fill.inStore(store, m)
	if err != nil {
		return v, err
	}
	if err = fill.keepOwner(store, v, m); err != nil {
		v.Close()
	}
	return v, err
}

func (c *filler) inStore(store beneath.File, m jobstate.Mount) (beneath.File, error) {
	if m.Subpath != "" {
		return c.open(store, path.Join(m.Source, m.Subpath), m.Create)
	}
	return c.volume(store, m.Source)
}

// open resolves a path with the owner's rights.
func (c *filler) open(root beneath.File, path string, create bool) (beneath.File, error) {
	return beneath.Walker{Follow: c.checkLink, Open: func(dir beneath.File, name string, last bool) (beneath.File, error) {
		f, err := c.lookup(dir, name)
		switch {
		case !create || c.wantsFile || !errors.Is(err, fs.ErrNotExist):
			return f, err
		case last && c.model != nil:
			err = c.create(dir, name)
		default:
			err = beneath.PathError("create", f.Path, c.mkdir(dir, name))
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return f, err
		}
		return c.lookup(dir, name)
	}}.Walk(root, path)
}

func (s *Set) mkdir(dir beneath.File, name string) error {
	if err := s.asOwnerIn(dir, func() error { return dir.Mkdir(name, 0o755) }); err != nil || s.RunsAs.UID == 0 {
		return err
	}
	f, err := dir.Child(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if !f.IsDir() || f.Uid != 0 || !isEmpty(f) { // it was replaced meanwhile
		return unix.EEXIST
	}
	return f.Chown(int(s.RunsAs.UID), int(s.RunsAs.GID))
}

func (s *Set) lookup(dir beneath.File, name string) (f beneath.File, err error) {
	err = s.asOwnerIn(dir, func() error {
		f, err = dir.Child(name)
		return err
	})
	return f, err
}

// checkLink refuses a link by which another user, or a container with its owner's UID, could redirect a mount.
func (s *Set) checkLink(link beneath.File, target string) error {
	writable := Shared(link.Path) || Within(link.Path, s.Store) ||
		slices.ContainsFunc(s.List, func(m jobstate.Mount) bool { return Writes(m) && Within(path.Dir(link.Path), m.Source) })
	switch {
	case link.Uid != 0 && link.Uid != s.Owner.UID:
		return fmt.Errorf("%s is another user's symbolic link; mount its target instead", link.Path)
	case writable && (path.IsAbs(target) || slices.Contains(strings.Split(target, "/"), "..")):
		return fmt.Errorf("%s is a symbolic link that leaves its directory; mount its target instead", link.Path)
	}
	return nil
}
