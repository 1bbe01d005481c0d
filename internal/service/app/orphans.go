package app

import (
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// shareData reports whether two services write to the same volume or path, as a database and its renamed self do.
func shareData(a, b *api.ServiceSpec) bool {
	ours, _ := mounts.ParseAll(a.Mounts) // the daemon has accepted both
	theirs, _ := mounts.ParseAll(b.Mounts)
	for _, m := range ours {
		for _, o := range theirs {
			if mounts.Writes(m) && mounts.Writes(o) && m.Source != "" && m.Source == o.Source && m.Subpath == o.Subpath {
				return true
			}
		}
	}
	return false
}
