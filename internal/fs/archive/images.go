package archive

import (
	"crypto/rand"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/fs/meta"
)

// No directory can move into or out of meta.ImagesName. One that a backup renames in there waits in an annex, a
// private directory of meta.ImagesName, instead of in the mark.

// takeImage is actTake for such a directory.
func (a *applier) takeImage(dir int, name, number string) error {
	return a.inImages(func(images int) error {
		if a.annex == nil {
			annex := Unfinished + "-" + rand.Text()
			if err := mkdirAt(images, annex, 0o700); err != nil {
				return err
			}
			fd, err := into(images, annex)
			if err != nil {
				return err
			}
			a.annex = os.NewFile(uintptr(fd), annex)
		}
		return renameAt(dir, name, int(a.annex.Fd()), number)
	})
}

func (a *applier) removeAnnex() error {
	if a.annex == nil {
		return nil
	}
	return a.inImages(func(images int) error { return removeAll(images, a.annex.Name()) })
}

func (a *applier) inImages(f func(images int) error) error {
	images, err := into(a.base, meta.ImagesName)
	if err != nil {
		return err
	}
	return errors.Join(f(images), unix.Close(images))
}
