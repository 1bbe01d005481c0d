package appfiles

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// Project says whose relative paths are placed.
type Project struct {
	App        string // empty: the volume is named after Dir
	Dir        string // empty: no file is accessed
	NamedByDir bool   // nobody chose App, so an unrelated directory may have the same name

	Choice *Choice // nil: the command offers none, so the copies always stay
	Idle   bool    // no service of the application runs

	moved bool // the last copy came from another directory
}

// originName is a symbolic link in the volume. Its text is the directory of the last copy.
const originName = ".unum-origin"

// checkOrigin refuses to hand one project's data to another by accident.
func (p Project) checkOrigin(volume string) (remarks []string, _ error) {
	switch origin, _ := os.Readlink(filepath.Join(volume, originName)); { // none before the first copy
	case origin == "", origin == p.Dir:
		return nil, nil
	case p.NamedByDir:
		return nil, errs.E(errs.Exists, "", "", "%s has the data of another directory, %q", volume, origin).
			WithRemedy("--name %s to use that data, or another name for a new application", p.App)
	default:
		return []string{fmt.Sprintf("relative paths continue with the data of %q", origin)}, nil
	}
}

func (p Project) noteOrigin(volume string) error {
	link := filepath.Join(volume, originName)
	if origin, _ := os.Readlink(link); origin == p.Dir {
		return nil
	}
	if err := os.Remove(link); err != nil && !os.IsNotExist(err) {
		return err
	}
	return os.Symlink(p.Dir, link)
}

// checkStale refuses to mount an original while the volume has its copy, which the application may have changed.
// written are the sources of the relative mounts before they were assigned.
func checkStale(volume string, relative []*jobstate.Mount, written []string) error {
	for i, m := range relative {
		copied := filepath.Join(volume, subpath(written[i]))
		if _, err := os.Lstat(copied); err == nil && m.Kind == jobstate.BindMount && !m.ReadOnly && m.Source != copied {
			return errs.E(errs.Exists, "", "", "%s would be mounted as it is, but the application's data is in %s", m.Source, copied).
				WithRemedy("stop the application, and move that data into its place or away")
		}
	}
	return nil
}

// checkSplit refuses an absolute path to files that are also copied, because writes to one would not reach the other.
func checkSplit(dir string, all []jobstate.Mount, sources map[string]*source) error {
	for _, m := range all {
		if m.Kind != jobstate.BindMount {
			continue
		}
		if real, err := filepath.EvalSymlinks(m.Source); err == nil {
			m.Source = real
		}
		for _, s := range sources {
			// A monitor that mounts / does not mean the project's files.
			overlap := mounts.Within(m.Source, s.local) || mounts.Within(s.local, m.Source) && mounts.Within(m.Source, dir)
			if overlap && (!m.ReadOnly || s.writable()) {
				return errs.E(errs.Invalid, "", "", "%s is mounted by a relative path, which is copied into /unum, but %s by an absolute one", s.local, m.Source).
					WithRemedy("write both in the same way, or move the project into /unum")
			}
		}
	}
	return nil
}

func (s *source) writable() bool {
	return slices.ContainsFunc(s.mounts, func(m *jobstate.Mount) bool { return !m.ReadOnly })
}
