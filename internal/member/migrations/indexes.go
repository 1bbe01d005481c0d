package migrations

import (
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/store/disks"
)

// indexBytes is the least space that the indexes take for each segment of 64 blocks.
const indexBytes = 20 << 10

// checkSpaceForIndexes refuses a directory whose disk would fill up with the indexes of its blocks. The older release can
// then still open the directory, and delete files. The node also keeps the disks that the settings no longer name.
func checkSpaceForIndexes(n Node) error {
	dir := n.Dir
	stores, err := disks.Stores(dir.FS, dir.Path, n.Disks)
	if err != nil {
		return err
	}
	var need uint64
	for _, store := range append(stores, dir.Join(datadir.DirBlocks)) {
		names, _ := dir.FS.List(store) // a store that cannot be listed is not indexed either
		for _, name := range names {
			if strings.HasSuffix(name, ".seg") {
				need += indexBytes
			}
		}
	}
	if u, err := dir.FS.GetDiskUsage(dir.Path); err == nil && u.AvailBytes < need {
		return errs.E(errs.NoSpace, "convert", dir.Path, "the indexes of this release need at least %s, and %s are free; nothing was converted",
			units.Bytes(need), units.Bytes(u.AvailBytes)).WithRemedy("free space on that disk, for example by deleting %s, or start the previous release", dir.Join(datadir.DirCache))
	}
	return nil
}
