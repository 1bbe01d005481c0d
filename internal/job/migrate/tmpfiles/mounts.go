package tmpfiles

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// mountTable lists the mounts of a job with a layer.
type mountTable []*procinfo.Mount

func (l Layer) mounts() (mountTable, error) {
	return procinfo.Mounts(filepath.Dir(string(l)) + "/mountinfo")
}

// shared returns the mount point of the shared file system that covers a name, or "".
func (t mountTable) shared(name string) string {
	for _, m := range t {
		if m.FSType == "fuse.unum" && mounts.Within(name, m.Mountpoint) {
			return m.Mountpoint
		}
	}
	return ""
}

// needs reports whether a name is a mount point or lies above one. Its removal would silently detach the mount.
func (t mountTable) needs(name string) bool {
	return slices.ContainsFunc(t, func(m *procinfo.Mount) bool { return mounts.Within(m.Mountpoint, name) })
}

// empty removes all that no mount needs from the directory at path, which the job knows by name.
func (t mountTable) empty(path, name string) error {
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if !t.needs(name + "/" + e.Name()) {
			err = errors.Join(err, os.RemoveAll(path+"/"+e.Name()))
		}
	}
	return err
}
