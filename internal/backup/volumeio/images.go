package volumeio

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/fs/meta"
)

// newImages selects the images and image stores that a snapshot of the root volume lacks. Services still need them.
func newImages(snapshot string) func(path string) bool {
	return func(path string) bool {
		if names := strings.Split(path, "/"); names[0] != meta.ImagesName || len(names) > 3 {
			return false
		}
		_, err := os.Lstat(filepath.Join(snapshot, path))
		return os.IsNotExist(err)
	}
}
