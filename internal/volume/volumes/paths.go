package volumes

import (
	"path"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/snapshot"
)

// BelowMount returns an absolute path relative to the mount. It refuses paths that are not in the present state of
// a volume, and recommends the ordinary program tool for them.
func BelowMount(mount, p, tool string) (string, error) {
	rest, in := strings.CutPrefix(path.Clean(p)+"/", path.Clean(mount)+"/")
	switch {
	case !in:
		return "", errs.E(errs.Invalid, "", "", "the path is not in the shared file system, which is mounted at %s: use plain %s", mount, tool)
	case strings.HasPrefix(rest, meta.ProcName+"/"):
		return "", errs.E(errs.Invalid, "", "", "the path holds the cluster's status files, which use no space: use plain %s", tool)
	case strings.Contains("/"+rest, "/"+snapshot.Name+"/"):
		return "", errs.E(errs.Invalid, "", "", "the path is in a snapshot: use plain %s, or unum df for the space that snapshots use", tool)
	}
	return rest, nil
}
