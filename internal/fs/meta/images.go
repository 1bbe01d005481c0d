package meta

import "github.com/unum-os/unum/internal/base/ids"

// ImagesName is the directory in the root volume's root that holds each user's images.
const ImagesName = ".roots"

// imageRules are the first Rules that keep directories from moving into or out of ImagesName.
const imageRules = 2

// crossesImages reports whether exactly one of two directories lies in ImagesName. overlayfs reads an image as root and
// can cover a directory's mode, so no other user's directory may get into one. That includes an image that is moved
// out while it is mounted.
func (t *txn) crossesImages(from, to ids.Inode) bool {
	if t.rules < imageRules || from == to || from.Volume().Root() != ids.RootInode {
		return false
	}
	images, _ := t.entry(ids.RootInode, ImagesName)
	return images != 0 && t.below(from, images) != t.below(to, images)
}
