package migrate

import (
	"bytes"
	"cmp"
	"runtime"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// No inspection can foresee which files a job will open. So a job that nobody has asked to move keeps the files of the
// node that it first leaves, and uses them over the network (decision 0160). A drain cannot do that, because the node
// is about to go. It moves only the jobs that have not been seen to use the node's files.

// runDir is the directory that always belongs to the node where a job runs.
const runDir = "/run"

// keepsFiles reports whether the job must see the same files after the move.
func (r *Request) keepsFiles() bool { return r.Unasked && !r.Drains }

func stays(format string, args ...any) error {
	return errs.E(errs.NotSupported, "", "", format, args...)
}

// Hindrance is Obstacle for a move that keeps the job's files. Unlike Obstacle, it includes inspect.Survey.Tied.
func (m *Service) Hindrance(j Source) (why string, _ inspect.Survey) {
	d := m.NewDump(j, nil)
	d.keeps = true
	why, holds := m.obstacle(d, false)
	return cmp.Or(why, holds.Tied), holds
}

// planKeeping decides, before the first survey, which files the job keeps.
func (d *Dump) planKeeping(r *jobstate.Job) error {
	root := r.Local.Root
	if d.job.Kept != nil || root.Layered() || !d.keeps && root.FirstNode() == 0 { // an image's files move with the job
		return nil
	}
	if root.FirstNode() != 0 {
		d.job.Kept = root.Kept
		if !d.keeps {
			return nil
		}
		_, err := d.checkRunDir(r)
		return err
	}
	if err := d.m.mayKeepFiles(r); err != nil {
		return err
	}
	mounts, err := d.checkRunDir(r)
	if err != nil {
		return err
	}
	private := tmpfiles.Own(r.Local.Scratch).Mounts() // these go on moving as copies
	kept := &jobstate.Kept{Boot: hostfs.Boot(), Implicit: root == nil}
	kept.Areas = slices.DeleteFunc(slices.Clone(tmpfiles.Areas), func(area string) bool { return private[area] != "" })
	if kept.Mounts, err = mounts.Shared(kept.Areas); err == nil {
		d.job.Kept, d.job.Departs = kept, true
	}
	return err
}

// mayKeepFiles refuses a job that cannot use this node's files from elsewhere, whatever it holds.
func (m *Service) mayKeepFiles(r *jobstate.Job) error {
	switch {
	case r.Local.Every > 0:
		return stays("it has automatic checkpoints, which cannot be taken while it uses another node's files")
	case r.Lender() != 0:
		return stays("it uses the files of node %v and the /tmp of node %v, and can keep only one node's files", r.Lender(), m.cfg.Self)
	case !m.cfg.OtherRoots:
		return stays("it can keep this node's files only if the shared file system is mounted at /unum")
	}
	return nil
}

// checkRunDir refuses a job that may have files in this node's /run. It returns the mounts that it has read.
func (d *Dump) checkRunDir(r *jobstate.Job) (inspect.Mounts, error) {
	mounts, err := inspect.MountsOf(d.job)
	if err != nil {
		return mounts, err
	}
	mounts.Views, mounts.UID = d.m.cfg.ViewsDir, r.Person().Here.UID
	return mounts, mounts.CheckRun(runDir)
}

// checkKept completes the survey of a job that keeps its first node's files. still is as for inspect.Take.
func (d *Dump) checkKept(r *jobstate.Job, holds *inspect.Survey, still bool) error {
	if holds.Kept == nil {
		return nil
	}
	if d.job.Departs {
		d.keptAs = whoIs(holds.Here[holds.PIDs[0]])
		uid := r.Person().Here.UID
		if d.keptAs.UID != uid {
			return stays("its program has become another user, whose permissions for this node's files it cannot keep")
		}
		if err := holds.CheckPrivileges(uid, d.keptAs.GID); err != nil {
			return err
		}
	}
	if !still {
		return nil
	}
	return holds.Settle(!d.job.Departs)
}

// chooseRoot sets the root in the record that the job is to have on the target.
func (d *departure) chooseRoot(r *jobstate.Job) {
	self, root := d.m.cfg.Self, r.Local.Root
	switch r.Local.Returned = root.FirstNode() == d.req.To; {
	case d.job.Departs:
		r.Local.Root = &jobstate.Root{Node: self, As: d.keptAs, Tree: proto.OrSameIDs(d.m.cfg.People).Map().ToTree.IDs(d.keptAs), Processor: runtime.GOARCH, Kept: d.job.Kept}
	case r.Local.Returned && root.Kept.Implicit:
		r.Local.Root = nil
	case r.Local.Returned:
		r.Local.Root = root.WithoutKept()
	}
}

// checkSharedMounts refuses a job that would miss a network mount of its first node here.
func (m *Service) checkSharedMounts(root *jobstate.Root) error {
	if root.FirstNode() == 0 || len(root.Kept.Mounts) == 0 {
		return nil
	}
	table, err := procinfo.Mounts(procinfo.OwnMounts)
	if err != nil {
		return err
	}
	return inspect.CheckShared(table, inspect.DeviceOf(m.cfg.Mount), root.Kept.Mounts)
}

// checkDrain refuses to take a job away from files that it has used. A job that may use some moves only if it has
// --movable itself, or with a warning if it would otherwise be killed: a guess does not justify the loss of its work.
func (d *departure) checkDrain(holds *inspect.Survey) (warning string, _ error) {
	const depends, mayDepend = "it depends on this node's files: ", "it may depend on this node's files, "
	r := d.j.Record()
	if r.Local.Root != nil { // it has the same files everywhere
		return "", nil
	}
	answer, err := d.door.Do(shim.Order{LocalUse: true})
	use, movable := answer.LocalUse, r.Local.Movable == jobstate.MovableYes
	lastResort := !d.req.Unasked
	closed := slices.DeleteFunc(use.Inputs, func(path []byte) bool { // the move copies or compares the others
		return slices.ContainsFunc(holds.Files, func(f inspect.File) bool { return bytes.Equal(f.Path, path) })
	})
	switch unknown := err != nil || !use.Watched; {
	case len(use.Path) > 0:
		return "", stays(depends+"it has used %s", use.Path)
	case len(closed) > 0:
		return "", stays(depends+"it has used %s", closed[0])
	case holds.LocalUse != "":
		return "", stays(depends+"%s", holds.LocalUse)
	case r.Local.Returned:
		return "", stays(mayDepend + "which it has also used from another node")
	case d.j.Batch().IsScript() && !movable:
		return "", stays(mayDepend + "because it is a Slurm or PBS script without --movable")
	case unknown && !movable && !lastResort:
		return "", stays(mayDepend + "whose use was not watched; the sysctl fs.fanotify.max_user_groups limits how many jobs are")
	case unknown:
		warning = "it is unknown whether it has used the old node's files, which it no longer sees"
	}
	if d.holds == nil { // no search while the job is frozen
		mounts, err := d.checkRunDir(&r)
		if err != nil {
			return "", err
		}
		if !movable {
			d.owned = mounts.FindOwned(d.scratch(holds).Since, "/", "/dev/shm")
		}
	}
	switch {
	case d.owned == "":
		return warning, nil
	case lastResort:
		return cmp.Or(warning, "it no longer sees its user's files on the old node, such as "+d.owned), nil
	}
	return "", stays(mayDepend+"because its user owns %s and it has no --movable", d.owned)
}
