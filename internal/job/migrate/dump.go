package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/migrate/postcopy"
	"github.com/unum-os/unum/internal/job/migrate/precopy"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/job/migrate/waits"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

var errWorker = errs.E(errs.NotSupported, "", "", "it is a worker of unum each, which assigns tasks to each node separately")

// workspace holds what CRIU needs for a dump or a restore.
type workspace struct {
	door   *shim.Door
	job    inspect.Job
	images *criu.Images
	worker *criu.Worker
}

// close lets go of it.
func (w *workspace) close() {
	if w.worker != nil {
		w.worker.Close()
	}
	if w.images != nil {
		w.images.Close()
	}
	if w.door != nil {
		w.door.Close()
	}
	w.worker, w.images, w.door = nil, nil, nil
}

// Dump makes the images of a job, for a migration or a checkpoint. Its steps are Look, Reserve and Take.
type Dump struct {
	m    *Service
	j    Source
	id   ids.Job
	task driver.Migratable

	copyFile CopyFunc  // set if the images are to outlive the job
	lends    bool      // the job may continue with this node's files
	keeps    bool      // it must continue with them (kept.go)
	keptAs   idmap.IDs // the IDs with which it does
	user     string    // see shim.Tool
	starved  bool      // the proposed record says that the job has run out of memory

	workspace
	before *inspect.Survey  // taken while the job runs
	memory memory           // likewise
	holds  *inspect.Survey  // taken while it is frozen
	layout *postcopy.Layout // of the memory that follows the job; nil: none does
	pages  *precopy.Sender  // of the memory that goes ahead of the job; nil: none does
	copied map[int]bool     // its files in the shared file system that are copied nevertheless

	orphans *fostering
	release func() // ends the reservation of memory; nil: there is none
}

// CopyFunc writes the contents of a deleted file in the shared file system, given the number that stat shows.
type CopyFunc func(ctx context.Context, w io.Writer, ino uint64) error

// NewDump returns a dump that must be closed. For a checkpoint, copyFile must be set: those images contain
// deleted files, which disappear with the job.
func (m *Service) NewDump(j Source, copyFile CopyFunc) *Dump {
	return &Dump{m: m, j: j, id: j.Handover().id, task: j.Task(), copyFile: copyFile}
}

// Images returns the images that Take has made.
func (d *Dump) Images() *criu.Images { return d.images }

// Forked reports whether the images hold the pages that the job's processes share only once.
func (d *Dump) Forked() bool { return d.memory.forked() }

// Frozen reports whether CRIU still holds the job after Take.
func (d *Dump) Frozen() bool { return d.worker.Waits() }

// Thaw resumes the job on this node.
func (d *Dump) Thaw() { d.j.Handover().stay(d.door) }

// Close releases the dump's resources.
func (d *Dump) Close() {
	d.workspace.close()
	if d.release != nil {
		d.release()
	}
}

// staleAfter is how long a dump may wait for memory before it measures the job again.
const staleAfter = 100 * time.Millisecond

// Reserve waits, while the job runs, until there is memory for its complete images. The job may grow meanwhile.
func (d *Dump) Reserve(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, roomWait) // for all rounds together
	defer cancel()
	for {
		began, was := time.Now(), d.memory
		if err := d.reserveMeasured(ctx); err != nil || time.Since(began) < staleAfter {
			return err
		}
		if err := d.remeasure(); err != nil {
			return err
		}
		if d.memory.images() <= was.images() && d.memory.forked() == was.forked() {
			return nil
		}
		d.release()
	}
}

// remeasure surveys the running job again.
func (d *Dump) remeasure() error {
	resume := d.task.Waits().Pause()
	holds, err := d.survey(false)
	if resume(); err != nil {
		return err
	}
	if d.before, d.memory = holds, measure(holds); d.pages != nil {
		d.memory.precopied = precopy.Size(holds.Here)
	}
	return nil
}

// reserveMeasured is one round of reserve.
func (d *Dump) reserveMeasured(ctx context.Context) (err error) {
	var groups []string
	if !d.memory.forked() { // CRIU writes the images in the job's group, so the kernel would kill the job for them
		groups = d.task.Cgroups()
	}
	var buffers int64
	if d.copyFile != nil {
		buffers = min(d.memory.images(), writeBuffers)
	}
	d.release, err = d.m.reserveImages(ctx, d.memory.images(), buffers, groups)
	return err
}

// errStarved keeps a job on its node while only its cgroup there records that it has failed.
var errStarved = errs.E(errs.Busy, "", "", "its memory limit has just killed one of its processes")

// Look inspects the running job and describes it for a target.
func (d *Dump) Look(ctx context.Context) (*Proposal, error) {
	j, m := d.j, d.m
	if d.starved = d.task.OverLimit(); d.starved && !j.RecordMemoryKill() {
		return nil, errStarved
	}
	r := j.Record()
	if proto.IsWorker(&r) {
		return nil, errWorker
	}
	if r.Local.Net != nil && d.copyFile != nil {
		return nil, errs.E(errs.NotSupported, "", "", "it has its own network, whose connections cannot be rolled back to a checkpoint")
	}
	can, err := m.criu.Abilities(ctx)
	if err != nil {
		return nil, errs.Wrap(err, "", "node "+m.cfg.Self.String())
	}
	if d.door, d.job, err = d.task.Connect(); err != nil {
		return nil, err
	}
	resume := d.task.Waits().Pause() // else a thread may be traced just now
	holds, err := d.survey(false)
	resume()
	if err != nil {
		return nil, err
	}
	if _, err := d.scratch(holds).Size(); err != nil {
		return nil, err
	}
	if _, err := d.nameless(holds); err != nil {
		return nil, err
	}
	if err := errors.Join(m.sums.Add(holds), d.j.Flush(ctx)); err != nil {
		return nil, err
	}
	d.before, d.memory = holds, measure(holds)
	r.Spec.Argv = jobstate.CutArgv(r.Spec.Argv, proto.ListArgv)
	_, _, limit := j.Times()
	return m.noteIDs(&Proposal{Record: r, GID: d.door.GID, Stdio: d.door.Stdio, Temp: d.door.Temp, Limit: int64(limit), CPU: can.CPU, Holds: *holds, Mount: m.cfg.Mount, Batch: j.Batch()}, d.job.Shim), nil
}

// coarse is by how much the time of a file may be before that of its making.
const coarse = 20 * time.Millisecond

// scratch says what in /tmp may be the job's.
func (d *Dump) scratch(holds *inspect.Survey) tmpfiles.Choice {
	r, temp := d.j.Record(), ""
	if d.door != nil { // unum ps does not ask the shim
		temp = string(d.door.Temp)
	}
	who := r.Person().Here
	began, _, _ := d.j.Times()
	var kept []string
	if holds.Kept != nil {
		kept = holds.Kept.Areas
	}
	return tmpfiles.Choice{Kept: kept, Own: tmpfiles.Own(r.Local.Scratch), Layer: d.job.Layer, Held: holds.Scratch(), Temp: temp, UID: who.UID, Groups: append([]uint32{who.GID}, who.Groups...),
		Since: time.Now().Add(-clock.Now().Sub(began) - coarse)}
}

// Take freezes the job and makes its images. With lazy they lack most of its memory; otherwise Reserve comes
// first.
func (d *Dump) Take(ctx context.Context, lazy bool) (*Packed, error) {
	j, m := d.j, d.m
	ctx, cancel := criuTime(ctx, criuWork(d.before, d.memory.sum))
	defer cancel()
	reads := lazy || d.pages != nil || d.memory.forked() // the daemon reads the memory, not CRIU
	can, err := m.criu.Abilities(ctx)
	if err != nil {
		return nil, err
	}
	if d.images, err = criu.NewImages(); err != nil {
		return nil, err
	}
	var theirs *os.File
	if d.worker, theirs, err = criu.NewWorker(d.images); err != nil {
		return nil, err
	}
	j.Handover().holdBack()
	if err := j.Network().Quiesce(ctx); err != nil {
		return nil, errors.Join(err, theirs.Close())
	}
	started, err := d.door.Do(shim.Order{Dump: &shim.Tool{Argv: can.Tool.Argv, User: d.user}}, theirs, d.worker.Socket(), d.images.Dir)
	theirs.Close()
	if err != nil {
		return nil, err
	}
	d.job.Not = started.Tool
	p := &Packed{Lazy: lazy, Pipes: d.door.Pipes, Logs: m.cfg.Undo.Logs(d.id)}
	frozen, err := d.stop(ctx, reads)
	if err != nil {
		return nil, err
	}
	if !d.starved && d.task.OverLimit() { // since Look
		return nil, errStarved
	}
	if err := cmp.Or(j.Network().Drain(ctx), j.Network().Shut()); err != nil {
		return nil, err
	}
	m.Reach(StepFrozen)
	if m.cfg.Tree != nil { // before the survey, which refuses unread events
		p.Stays = m.cfg.Tree.Stays(d.id, m.cfg.Self)
	}
	if d.holds, err = d.survey(true); err != nil {
		return nil, err
	}
	if d.copyFile == nil { // a restore from a checkpoint rolls the file back
		if err := d.holds.CheckRobustMutexes(); err != nil {
			return nil, err
		}
	}
	terminals, err := d.prepareTerminals()
	if err != nil {
		return nil, err
	}
	keys, err := d.nameless(d.holds)
	if err != nil {
		return nil, err
	}
	for _, ino := range d.holds.Reset {
		keys = append(keys, criu.ExternalSocketKey(ino))
	}
	d.worker.Leave(append(keys, terminals...))
	if d.holds.Multipath {
		if err := d.worker.AcceptMultipath(); err != nil {
			return nil, errs.Wrap(err, "dump its Multipath TCP listeners", "")
		}
	}
	beside := make(chan error, 1)
	go func() { beside <- d.gather(ctx, p) }()
	err = d.worker.Until(ctx, criu.Dumped)
	d.holds.EndRepair()
	if err := errors.Join(err, <-beside); err != nil {
		return nil, err
	}
	if err := d.complete(frozen); err != nil {
		return nil, err
	}
	if reads {
		if err := d.takeMemory(ctx, lazy); err != nil {
			return nil, err
		}
	}
	streams, err := d.door.Do(shim.Order{Pack: true})
	if err != nil {
		return nil, err
	}
	if in := p.Pipes[0]; in != 0 {
		unread, err := d.images.Unread(in)
		if err = errors.Join(err, os.WriteFile(d.images.Path(shim.UnreadFile), unread, 0o600)); err != nil {
			return nil, err
		}
	}
	_, until, _ := j.Times()
	if p.Holds, p.Streams, p.CPU = *d.holds, streams.Streams, int64(d.task.CPU()); until != 0 {
		p.Left = int64(max(until.Sub(clock.Now()), 1))
	}
	return p, nil
}

// complete adds what CRIU has not dumped, while CRIU still holds the job.
func (d *Dump) complete(frozen *waits.Freeze) error {
	err := errors.Join(d.nameTerminals(), d.orphans.finish(d.holds))
	if err == nil { // only now is it known that CRIU holds every process
		if err = d.holds.Probe(d.worker.PID()); err != nil && !d.worker.Waits() {
			return criu.ErrDied
		}
	}
	return errors.Join(err, d.saveWaits(frozen)) // a job that goes on here needs that too
}

// takeMemory finds the memory that CRIU has left out. Unless that travels apart from the images, it completes them.
func (d *Dump) takeMemory(ctx context.Context, lazy bool) error {
	if !postcopy.Readable(d.holds.Here) {
		return errs.E(errs.Busy, "", "", "it has just made some of its memory unreadable; try again")
	}
	if limit := d.j.Record().Local.Limits.Memory; (lazy || d.pages != nil) && limit > 0 && len(d.holds.Here) > 1 && copiesExceed(postcopy.Measure(d.holds.Here), limit) {
		return errs.E(errs.Busy, "", "", "it has just forked, and would exceed its memory limit after the move; try again")
	}
	if d.pages != nil {
		return nil
	}
	layout, err := postcopy.NewLayout(d.images, d.holds.PIDs)
	if err != nil {
		return err
	}
	if lazy {
		d.layout = layout
		return nil
	}
	return layout.Complete(ctx, d.images, d.holds.Here, max(freeMemory(), largeJob))
}

// nameless is the function of that name, after it has been decided which files are copied: for a checkpoint those of
// the tree too, which go when nobody has them open.
func (d *Dump) nameless(holds *inspect.Survey) ([]string, error) {
	d.copied = map[int]bool{}
	for i := range holds.Files {
		if f := &holds.Files[i]; d.copyFile != nil && f.Nameless && f.Place == inspect.Tree {
			f.Place, d.copied[i] = inspect.Copied, true
		}
	}
	return nameless(holds)
}

// nameless returns CRIU's keys of the files that were removed.
func nameless(holds *inspect.Survey) (keys []string, err error) {
	var size int64
	for _, f := range holds.Files {
		if f.Nameless {
			keys = append(keys, criu.FileKey(f.Mount, f.Ino))
		}
		if f.Nameless && f.Place == inspect.Copied {
			size += min(f.Size, tmpfiles.Most+1)
		}
	}
	switch {
	case len(keys) > shim.MaxGiven:
		return nil, errs.E(errs.NotSupported, "", "", "it has %d deleted files open; the limit is %d", len(keys), shim.MaxGiven)
	case len(keys)+holds.TwoWayPipes+len(holds.Reset) > shim.MaxGiven:
		return nil, errs.E(errs.NotSupported, "", "", "it has more than %d deleted files, connections to SSSD or to groups and ports, and pipes that are open for both reading and writing", shim.MaxGiven)
	case size > tmpfiles.Most:
		return nil, errs.E(errs.NotSupported, "", "", "it has more than %d MiB in deleted files outside the shared file system", tmpfiles.Most>>20)
	}
	for _, f := range holds.Relinked() { // CRIU would take them for removed
		keys = append(keys, criu.FileKey(f.Mount, f.Ino))
	}
	return keys, nil
}

// gather collects what goes along and CRIU does not see.
func (d *Dump) gather(ctx context.Context, p *Packed) (err error) {
	m := d.m
	var passed []ids.Inode
	for i, f := range d.holds.Files {
		switch {
		case f.Nameless && f.Place == inspect.Tree:
			passed = append(passed, ids.Inode(f.Ino))
		case f.Nameless && d.copied[i]:
			err = errors.Join(err, d.beside(namelessFile(i), func(w io.Writer) error { return d.copyFile(ctx, w, f.Ino) }))
		case f.Nameless:
			err = errors.Join(err, d.beside(namelessFile(i), func(w io.Writer) error { return copyFrom(w, f.Via, f.Size) }))
		}
	}
	if err = errors.Join(err, m.sums.Add(d.holds), d.beside(bundleFile, d.scratch(d.holds).Pack)); err != nil || m.cfg.Tree == nil {
		return err
	}
	if p.Locks, err = m.cfg.Tree.Locks(ctx, d.holds.Open); err != nil {
		return err
	}
	inner := map[int]int{}
	for in, pid := range d.holds.Here {
		inner[pid] = in
	}
	for i := range p.Locks {
		p.Locks[i].PID = inner[p.Locks[i].PID]
	}
	return errors.Join(m.cfg.Tree.Pass(ctx, passed), d.j.Flush(ctx))
}

// beside writes a file beside the images.
func (d *Dump) beside(name string, write func(io.Writer) error) error {
	f, err := os.Create(d.images.Path(name))
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}

func copyFrom(w io.Writer, path string, size int64) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.CopyN(w, f, size)
	return err
}

// rootGoes returns why a job with that root gets no images.
func (d *Dump) rootGoes(root *jobstate.Root) error {
	switch {
	case root == nil:
	case root.Layered():
		return cmp.Or(checkMounts(root), checkImageTool())
	case root.Dir != "": // CRIU would be root among a user's libraries and settings
		return errs.E(errs.NotSupported, "", "", "it uses %s as its root", root.Dir)
	case d.copyFile != nil && root.Kept != nil:
		return errs.E(errs.NotSupported, "", "", "it has been moved, and still uses the files of node %v", root.Node).WithRemedy("unum migrate %d %v", d.id, root.Node)
	case d.copyFile != nil:
		return errs.E(errs.NotSupported, "", "", "it uses the files of node %v, and cannot continue without that node", root.Node).WithRemedy("unum run --root here")
	}
	return nil
}

// survey looks at what the job holds.
func (d *Dump) survey(still bool) (*inspect.Survey, error) {
	r, view := d.j.Record(), d.j.View()
	root, restart, who := r.Local.Root, r.Spec.Restart, r.Person().Here
	if err := d.rootGoes(root); err != nil {
		return nil, err
	}
	if err := d.planKeeping(&r); err != nil {
		return nil, err
	}
	d.job.Shares, d.job.Rooted = root != nil || d.lends && !restart, root != nil && d.job.Kept == nil
	d.job.OwnAddress = r.Local.Net.OnLAN()
	if err := d.findLayer(root); err != nil {
		return nil, err
	}
	holds, err := inspect.Take(d.job, still)
	if err == nil {
		if root.Layered() && who.UID == 0 { // the image or its entry point may have chosen another user
			who = whoIs(holds.Here[holds.PIDs[0]])
			d.user = fmt.Sprintf("%d:%d", who.UID, who.GID)
		}
		err = cmp.Or(holds.CheckUsers(who.UID, who.GID), d.m.checkLocalFiles(holds), d.checkKept(&r, holds, still))
	}
	if err != nil {
		return nil, err
	}
	holds.Tied = cmp.Or(holds.Tied, holds.LocalUse, holds.Risks.Copied)
	if d.m.noteLocks(holds); root == nil {
		return holds, nil
	}
	for _, f := range holds.Files {
		if view != nil && f.Place != inspect.Tree && !f.IsJVMCounters() && view.Locked(f.Ino) {
			return nil, errs.E(errs.NotSupported, "", "", "it has %s of node %v open, which is locked", f.Path, root.Node)
		}
	}
	return holds, nil
}

// mayBorrow reports whether a job whose program runs as who may keep using this node's files after a move.
// A program that has become another user, as by sudo, would pass that user's rights to all that its owner runs within it.
func mayBorrow(r *jobstate.Job, who idmap.IDs) bool {
	return r.Local.Root == nil && !r.Spec.Restart && who.UID == r.Person().Here.UID
}

// whoIs returns the user of a process.
func whoIs(pid int) idmap.IDs {
	const nobody = 65534 // of one that has ended
	s := procinfo.StatusOf(pid)
	if s == "" {
		return idmap.IDs{UID: nobody, GID: nobody}
	}
	return idmap.IDs{UID: uint32(s.Number("Uid", 0)), GID: uint32(s.Number("Gid", 0)), Groups: s.Groups()}
}
