package archive

import (
	"crypto/rand"
	"errors"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/sys/beneath"
)

// No directory can move into or out of meta.ImagesName. One that a backup renames in there waits in an annex, a
// private directory of meta.ImagesName, instead of in the mark.

// takeImage is actTake for such a directory.
func (a *applier) takeImage(dir beneath.Handle, name, number string) error {
	return a.inImages(func(images beneath.Handle) error {
		if a.annex == nil {
			annex := Unfinished + "-" + rand.Text()
			if err := images.Mkdir(annex, 0o700); err != nil {
				return err
			}
			fd, err := openSubdir(images, annex)
			if err != nil {
				return err
			}
			a.annex = fd.OSFile(annex)
		}
		return dir.Rename(name, beneath.Handle(a.annex.Fd()), number)
	})
}

func (a *applier) removeAnnex() error {
	if a.annex == nil {
		return nil
	}
	return a.inImages(func(images beneath.Handle) error { return removeAll(images, a.annex.Name()) })
}

func (a *applier) inImages(f func(images beneath.Handle) error) error {
	images, err := openSubdir(a.base, meta.ImagesName)
	if err != nil {
		return err
	}
	return errors.Join(f(images), images.Close())
}
