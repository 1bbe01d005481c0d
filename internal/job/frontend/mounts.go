package frontend

import (
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// AddMount appends a value of --mount to a job's list. A relative path starts from the current directory.
func AddMount(list *[]jobstate.Mount, text string) error {
	m, err := mounts.Parse(text)
	if err != nil {
		return err
	}
	if m.Kind == jobstate.BindMount && !filepath.IsAbs(m.Source) {
		dir, err := unix.Getwd() // unlike $PWD, it has no symbolic links
		if err != nil {
			return errs.Wrap(err, "find the working directory", "")
		}
		m.Source = filepath.Join(dir, m.Source)
	}
	*list = append(*list, m)
	return mounts.Check(*list)
}
