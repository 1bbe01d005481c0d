package inspect

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// Regroup returns the path that a file of the job's control groups has where those are others;
// any other path as it is. Programs keep them open, to see what they may use.
func (s *Survey) Regroup(path string, groups []string) string {
	const base = "/sys/fs/cgroup"
	dir, name := filepath.Split(path)
	for _, was := range s.Groups {
		old := strings.SplitN(was, ":", 3)
		for _, is := range groups {
			now := strings.SplitN(is, ":", 3)
			if len(old) < 3 || len(now) < 3 || old[1] != now[1] {
				continue
			}
			if mount := filepath.Join(base, old[1]); filepath.Clean(dir) == filepath.Join(mount, old[2]) {
				return filepath.Join(mount, now[2], name)
			}
		}
	}
	return path
}

// Same returns nil if restored processes hold no other files than those that were dumped, and
// that Sums.Alike has seen here, and none for more than before. CRIU opens them as root and by
// name, and a name may have been given to another file meanwhile, or to a link that leads anywhere.
func (s *Survey) Same(dumped *Survey) error {
	was := map[string][]*File{}
	for i := range dumped.Files {
		f := &dumped.Files[i]
		name := f.name()
		if f.Place == Kernel {
			name = dumped.Regroup(name, s.Groups)
		}
		was[name] = append(was[name], f)
	}
	for _, f := range s.Files {
		// Terminals have other numbers here; Take has seen that they are the job's.
		free := f.Place == Kernel && (slices.Contains(plainDevices, f.name()) || hasPrefix(f.name(), "/dev/pts/"))
		if !free && !slices.ContainsFunc(was[f.name()], f.standsFor) {
			return errs.E(errs.Busy, "", "", "%s has just been replaced", f.Path)
		}
	}
	return nil
}

// standsFor reports whether a restored file is a dumped one of its name.
func (f *File) standsFor(o *File) bool {
	if o.Place != f.Place || f.Read && !o.Read || f.Write && !o.Write {
		return false
	}
	switch f.Place {
	case Tree:
		return o.Ino == f.Ino && o.Changed == f.Changed
	case Disk:
		return o.Changed == f.Changed && o.Size == f.Size
	case Machine:
		return o.version == f.version || f.name() == "/"
	}
	return true
}

// name is what a file is known by on both nodes.
func (f *File) name() string {
	if f.Nameless {
		return ""
	}
	return string(f.Path)
}
