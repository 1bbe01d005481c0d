package datadir

import (
	"testing"

	"github.com/unum-os/unum/internal/job/logs/logcopy"
)

// Each store deletes files in its directory, so no two may share one.
func TestDirectoriesDiffer(t *testing.T) {
	seen := map[string]bool{}
	for _, name := range []string{DirIdentity, DirGroups, DirBlocks, DirCache, DirVersions, DirKept, DirOffline, DirLost, DirLogins, logcopy.DirName} {
		if seen[name] {
			t.Errorf("%s has two uses", name)
		}
		seen[name] = true
	}
}
