package volumeio

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/fs/meta"
)

// wholeAt gives, for the directories that Unum keeps in the root volume, the length of the paths whose content belongs
// together: an image, a forwarded SSH agent, a user's notices.
var wholeAt = map[string]int{meta.ImagesName: 3, ".agents": 3, ".notices": 2}

// stillNeeded selects those of them that a snapshot of the root volume lacks. Services, jobs and users still need them.
func stillNeeded(snapshot string) func(path string) bool {
	return func(path string) bool {
		if names := strings.Split(path, "/"); len(names) > wholeAt[names[0]] {
			return false
		}
		_, err := os.Lstat(filepath.Join(snapshot, path))
		return os.IsNotExist(err)
	}
}
