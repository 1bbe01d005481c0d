package agent

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
)

// scratchDir is the /tmp of its own that a job has after a migration or a restore.
type scratchDir struct{ j *job }

// moveOut moves what a job that has ended has left in its own /tmp into the machine's. It warns of files that have to
// stay, unless there is another warning.
func (sd *scratchDir) moveOut(x *exitState) {
	j := sd.j
	r := j.record()
	kept, err := tmpfiles.Own(r.Local.Scratch).Leave(int(r.Person().Here.UID))
	if err != nil {
		j.m.cfg.Log.Warn("cannot move all of a job's temporary files to the machine's directories", "job", r.ID, "err", err)
	}
	if len(kept) == 0 || x.warning != "" {
		return
	}
	x.warning = fmt.Sprintf("the job's remaining temporary files are in %s on node %v, because other files there have the same names or they include copies of other users' files", strings.Join(kept, " and "), j.m.cfg.Self)
}

// scratchTag distinguishes this node's temporary directories from those of other nodes with the same /tmp.
func (c *ManagerConfig) scratchTag() string { return filepath.Base(c.Cgroup) }

// sweepScratch removes the temporary directories that an earlier daemon has left, and that belong to no job.
func (m *Manager) sweepScratch() {
	found := tmpfiles.List(m.cfg.scratchTag())
	m.mu.Lock()
	for _, j := range m.jobs {
		own := tmpfiles.Own(j.record().Local.Scratch)
		found = slices.DeleteFunc(found, func(o tmpfiles.Own) bool { return o == own })
	}
	m.mu.Unlock()
	for _, o := range found {
		if err := o.Remove(); err != nil {
			m.cfg.Log.Warn("cannot remove the temporary files of a job that no longer exists", "dir", string(o), "err", err)
		}
	}
}
