package shim

import (
	"errors"
	"os"
	"slices"
	"strings"
)

// freezer freezes a job through its cgroup, which neither the processes nor their parents are told of. Without
// cgroup v2 it stops them with signals.
type freezer struct {
	s       *shim
	frozen  bool // by this freezer, and not by the daemon
	stopped []int
}

func (f *freezer) engaged() bool { return f.frozen || len(f.stopped) > 0 }

// freeze needs a program: after it, the shim's children are born outside the job's cgroup.
func (f *freezer) freeze() {
	if f.freezeGroup() != nil {
		f.stopped = slices.Compact(slices.Sorted(slices.Values(append(f.stopped, f.s.stopAll()...))))
	}
}

func (f *freezer) freezeGroup() error {
	group := f.s.spec.Cgroup
	if group == "" {
		return errors.ErrUnsupported
	}
	if b, err := os.ReadFile(group + "/cgroup.freeze"); err != nil || strings.HasPrefix(string(b), "1") {
		return err
	}
	// Unlike cgroup.procs, this covers the groups of the job's steps.
	if b, _ := os.ReadFile(group + "/cgroup.events"); !strings.Contains(string(b), "populated 1") { // the shim could not join
		return errors.ErrUnsupported
	}
	b, err := os.ReadFile(group + "/cgroup.procs")
	if err != nil {
		return err
	}
	if slices.Contains(strings.Fields(string(b)), "1") {
		_ = os.Mkdir(group+GroupSuffix, 0o755) // the daemon may just have done that
		if err := os.WriteFile(group+GroupSuffix+"/cgroup.procs", []byte("1"), 0); err != nil {
			return err
		}
	}
	err = os.WriteFile(group+"/cgroup.freeze", []byte("1"), 0)
	f.frozen = f.frozen || err == nil
	return err
}

func (f *freezer) thaw() {
	if f.frozen {
		f.frozen = os.WriteFile(f.s.spec.Cgroup+"/cgroup.freeze", []byte("0"), 0) != nil
	}
	f.s.continueAll(f.stopped)
	f.stopped = nil
}
