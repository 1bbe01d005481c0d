package jobdir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// An OldShim runs a detached job that a release before 0.5 has started. This release cannot adopt it.
type OldShim struct {
	Job  ids.Job
	Name string // of the job's service, or else of the job, or else of its program
	PID  int    // of the shim
}

// OldShims lists the old shims that still run, by job, given a node's data directory. It needs no daemon.
func OldShims(data string) (old []OldShim, _ error) {
	entries, err := os.ReadDir(Root(data))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, errs.Wrap(err, "list the node's jobs", Root(data))
	}
	for _, e := range entries {
		mt, err := Read(filepath.Join(Root(data), e.Name()))
		if err != nil { // no daemon would adopt it
			continue
		}
		if !mt.ReadsLeaseLock && !mt.Record.State.Finished() && mt.shimRuns() {
			old = append(old, OldShim{mt.Record.ID, nameOf(&mt.Record), mt.Shim})
		}
	}
	slices.SortFunc(old, func(a, b OldShim) int { return cmp.Compare(a.Job, b.Job) })
	return old, nil
}

// RefuseOldShims returns an error of class NotSupported that names the jobs of OldShims, if there are any.
func RefuseOldShims(data string) error {
	old, err := OldShims(data)
	if len(old) == 0 {
		return err
	}
	var jobs, pids []string
	for _, s := range old {
		jobs, pids = append(jobs, fmt.Sprintf("job %d (%.64q)", s.Job, s.Name)), append(pids, fmt.Sprint(s.PID))
	}
	return errs.E(errs.NotSupported, "", "", "this release cannot take over jobs that a release before 0.5 has started: %s", strings.Join(jobs, ", ")).
		WithRemedy("restart or end them under release 0.5; or kill them, and lose their unsaved work, with sudo kill -KILL %s", strings.Join(pids, " "))
}

func (mt *Meta) shimRuns() bool {
	h := mt.Handle()
	stat := procinfo.StatOf(h.PID)
	return h.Born != 0 && stat.Born == h.Born && stat.State != 'Z'
}

func nameOf(j *jobstate.Job) string {
	switch {
	case j.Local.Replica != nil:
		return j.Local.Replica.Service
	case j.Spec.Name == "" && len(j.Spec.Argv) > 0:
		return string(j.Spec.Argv[0])
	}
	return j.Spec.Name
}
