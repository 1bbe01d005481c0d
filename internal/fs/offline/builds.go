package offline

import (
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// buildTools are the names of programs that compare modification times to decide what to build.
var buildTools = []string{"make", "gmake", "bmake", "remake", "ninja", "samu", "rake", "snakemake"}

// maxAncestors is how many generations of processes can lie between a build tool and a writer.
const maxAncestors = 16

// noteWriter tells the local copy who has opened a file for writing; see localcopy.Editor.AdvanceTimes.
func (v *volume) noteWriter(req vfs.Request, id ids.Inode) {
	v.local.Editor.SetBuilt(id, inBuild(int(req.Pid)))
}

// inBuild reports whether a thread belongs to a build tool or its descendants. It avoids their environments, because
// reading those can wait for a page fault in this file system.
func inBuild(pid int) bool {
	for i := 0; i < maxAncestors && pid > 1; i++ {
		status := procinfo.StatusOf(pid)
		if slices.Contains(buildTools, strings.Join(status.Words("Name"), " ")) {
			return true
		}
		pid = status.Number("PPid", 0)
	}
	return false
}
