package datadir

import (
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/store/disks"
)

const (
	// indexedVersion is the first format with indexes of blocks in the data directory.
	indexedVersion = 7
	// indexBytes is the least space that those indexes take for each segment of 64 blocks.
	indexBytes = 20 << 10
)

// CheckUpgrade refuses to convert a directory whose disk would fill up with the indexes of its blocks. An older
// release can still open it then, and delete files. extra has the disks in the settings; the node also keeps
// those that it has used before.
func (dir Dir) CheckUpgrade(from int, extra []string) error {
	if from >= indexedVersion {
		return nil
	}
	stores, err := disks.Stores(dir.FS, dir.Path, extra)
	if err != nil {
		return err
	}
	var need uint64
	for _, store := range append(stores, dir.Join(DirBlocks)) {
		names, _ := dir.FS.List(store) // a store that cannot be listed is not indexed either
		for _, name := range names {
			if strings.HasSuffix(name, ".seg") {
				need += indexBytes
			}
		}
	}
	if u, err := dir.FS.GetDiskUsage(dir.Path); err == nil && u.AvailBytes < need {
		return errs.E(errs.NoSpace, "upgrade", dir.Path, "the indexes of this release need at least %s, and %s are free; nothing was converted",
			units.Bytes(need), units.Bytes(u.AvailBytes)).WithRemedy("free space on that disk, for example by deleting %s, or start the previous release", dir.Join(DirCache))
	}
	return nil
}
