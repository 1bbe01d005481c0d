package tmpfiles

import (
	"errors"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/sys/beneath"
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

// empty removes all that no mount needs from a directory, which the job knows by name.
func (t mountTable) empty(d destination, name string) error {
	dir, err := d.Dir.Open(d.Base, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return beneath.PathError("open", d.path, err)
	}
	defer dir.Close()
	entries, err := dir.Names()
	for _, e := range entries {
		if !t.needs(name + "/" + e) {
			err = errors.Join(err, destination{dir.At(e), d.path + "/" + e}.removeAll())
		}
	}
	return err
}
