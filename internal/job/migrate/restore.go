package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/migrate/postcopy"
	"github.com/unum-os/unum/internal/job/migrate/tmpfiles"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Restore turns images, from another node or from a checkpoint, into the processes of a job.
type Restore struct {
	m     *Service
	j     Target
	id    ids.Job
	task  driver.Migratable
	pack  *Packed
	began clock.Instant // before the job was frozen
	fit

	workspace
	given  []*os.File
	pages  *postcopy.Fetcher
	drop   func(context.Context) error // the old node's locks
	forget func()
	watch  func() // says that its inotify watches exist

	pidSpace string      // the job's PID namespace
	restored map[int]int // the living processes' numbers on this node, by those in the job
	held     bool        // CRIU has reached Complete
	spent    bool        // it may have run here, or has taken its locks from the old node
}

// fit is how a job goes on at this node.
type fit struct {
	can      criu.Abilities
	groups   map[uint32]uint32 // the numbers here of its further groups, by those in its images
	terminal int               // the number of its terminal, which it keeps
}

// check returns how the job would continue on this node, or why it cannot. With prudent, the node's load counts
// too.
func (m *Service) check(ctx context.Context, p *Proposal, prudent bool) (f fit, err error) {
	if p.Mount != m.cfg.Mount {
		return f, errs.E(errs.NotSupported, "", "", "the shared file system is mounted at %s on the destination, not at %s", m.cfg.Mount, p.Mount)
	}
	f.terminal = inspect.TerminalNumber(p.Holds.Terminal)
	if err := proto.CheckProcessor(&p.Record); err != nil {
		return f, err
	}
	if err := p.Holds.Fits(p.Record.Local.Limits.Bind); err != nil {
		return f, err
	}
	if err := m.checkSharedMounts(p.Record.Local.Root); err != nil {
		return f, err
	}
	if f.groups, err = m.checkIDs(ctx, p); err != nil {
		return f, err
	}
	if f.can, err = m.criu.Abilities(ctx); err == nil {
		err = m.criu.Runs(ctx, p.CPU)
	}
	if r := &p.Record; err == nil && prudent && m.cfg.Accept != nil {
		err = m.cfg.Accept(jobstate.Demand{UID: r.Spec.UID, Argv: r.Spec.Argv, Cwd: r.Spec.Cwd, Memory: uint64(max(p.Holds.Memory, 0))})
	}
	if err == nil && p.Record.Local.Root.Layered() {
		err = checkImageTool()
	}
	if err == nil && p.Record.Local.Root == nil { // else the shim has to be there
		if err = m.sums.Alike(&p.Holds, "", false); err != nil && p.Lends != nil && m.cfg.OtherRoots {
			p.Record.Local.Root, err = p.Lends, nil
		}
	}
	return f, err
}

// group returns the number here of a group in the images.
func (f *fit) group(n uint32) uint32 { return cmp.Or(f.groups[n], n) }

// Launch returns as much of a launch specification as a restored job needs.
func (p *Proposal) Launch() proto.Launch {
	r, as := &p.Record, p.Record.Person()
	return proto.Launch{Job: r.ID, Incarnation: r.Incarnation, UID: r.Spec.UID, GID: p.GID, As: &as, Detach: r.Spec.Detached, Timeout: p.Limit,
		Limits: r.Local.Limits, Batch: p.Batch,
		Program: jobapi.Program{Argv: r.Spec.Argv, Cwd: r.Spec.Cwd, Stdio: p.Stdio, Env: [][]byte{append([]byte("TMPDIR="), p.Temp...)}}}
}

// newScratch returns a name for a job's own /tmp.
func (m *Service) newScratch(id ids.Job) string {
	return string(tmpfiles.New(uint64(id), m.cfg.ScratchTag))
}

// alike is inspect.Sums.Alike for the files that the job has on this node.
func (s *Restore) alike(ctx context.Context, holds *inspect.Survey, still bool) error {
	if s.job.Layer != "" {
		return s.m.sums.AlikeIn(holds, s.job.Layer, still)
	}
	root, view := s.j.Record().Local.Root, s.j.View()
	dir := ""
	if view != nil {
		if err := view.Sync(ctx); err != nil {
			return errs.Wrap(err, "reach the files of node", root.Node.String())
		}
		dir = view.Dir
	} else if root != nil {
		dir = "/"
	}
	return s.m.sums.Alike(holds, dir, still)
}

// inJob reports whether a thread of this node belongs to the job.
func (s *Restore) inJob(pid int) bool {
	return s.pidSpace != "" && procinfo.Namespace(pid, "pid") == s.pidSpace
}

// make makes the processes, which do not run yet. fetch begins to bring their memory, if the images lack it.
func (s *Restore) make(ctx context.Context, fetch func(context.Context) error) error {
	m, p := s.m, s.pack
	ctx, cancel := criuTime(ctx, criuWork(&p.Holds, p.Holds.Memory))
	defer cancel()
	if err := m.cfg.Undo.Follow(s.id, s.task.PID(), p.Logs, &p.Holds); err != nil {
		return err
	}
	if err := s.j.Network().Raise(); err != nil {
		return err
	}
	keys, err := s.unpack(ctx)
	if err != nil {
		return err
	}
	s.pidSpace = procinfo.Namespace(s.job.Shim, "pid")
	if m.cfg.Tree != nil {
		s.watch = m.cfg.Tree.Arriving(s.id, s.began, p.Stays, s.inJob)
	}
	if len(p.Locks) > 0 {
		if m.cfg.Tree == nil {
			return errs.E(errs.NotSupported, "", "", "the shared file system is not available")
		}
		s.drop, s.forget = m.cfg.Tree.Inherit(p.Locks, func(thread uint32) bool { return s.inJob(int(thread)) })
		if err := s.images.AddLocks(p.Locks); err != nil {
			return err
		}
	}
	var theirs *os.File
	if s.worker, theirs, err = criu.NewWorker(s.images); err != nil {
		return err
	}
	tool := &shim.Tool{Argv: s.can.Tool.Argv, Mounts: scratchOf(s.j).Mounts(), Ptys: p.Holds.Ptys}
	started, err := s.door.Do(shim.Order{Restore: tool}, append([]*os.File{theirs, s.worker.Socket(), s.images.Dir}, s.given...)...)
	theirs.Close()
	if err != nil {
		return err
	}
	s.job.Program, s.job.Not = p.Holds.PIDs[0], started.Tool
	if p.Lazy {
		if err := fetch(ctx); err != nil {
			return err
		}
		var stop func() bool
		ctx, stop = s.pages.Guard(ctx)
		defer stop()
	}
	if err := s.worker.Restore(keys, p.Lazy); err != nil {
		return err
	}
	if err := s.worker.Until(ctx, criu.Restored); err != nil {
		return err
	}
	m.Reach(StepRestored)
	// While they are still root's: their user must not get at what CRIU was led to open.
	if s.job.Images, err = s.images.Device(); err != nil {
		return err
	}
	s.job.Shares, s.job.Kept = s.j.Record().Local.Root != nil, p.Holds.Kept
	s.job.OwnAddress = s.j.Record().Local.Net.OnLAN()
	holds, err := inspect.Take(s.job, true)
	if errs.Has(err, errs.NotFound) {
		return errKilledEarly
	} else if err == nil {
		s.restored, err = living(holds.Here), holds.Same(&p.Holds)
	}
	if err == nil && m.cfg.Tree != nil && len(holds.Programs) > 0 {
		m.cfg.Tree.Runs(holds.Programs, func(thread uint32) bool { return s.inJob(int(thread)) })
	}
	if err == nil && s.j.Record().Local.Limits.Bind {
		err = p.Holds.Repin(s.job.Shim)
	}
	if err == nil {
		err = holds.Reinstate(&p.Holds, s.images.ProtectionKeys)
	}
	if err == nil {
		err = unlockPipes(holds.Here)
	}
	if err == nil && s.pages != nil {
		err = s.pages.Ready()
	}
	return err
}

// unpack lays the job's files ready, and returns which descriptors of CRIU's stand for what.
func (s *Restore) unpack(ctx context.Context) (map[string]int, error) {
	m, holds := s.m, &s.pack.Holds
	if err := s.alike(ctx, holds, true); err != nil {
		return nil, err
	}
	if err := s.beside(bundleFile, func(r io.Reader) error {
		if s.job.Layer != "" {
			return s.job.Layer.Unpack(r, holds.Scratch(), s.group)
		}
		return scratchOf(s.j).Unpack(r, holds.Scratch(), s.group)
	}); err != nil {
		return nil, err
	}
	if len(s.groups) > 0 {
		if err := s.images.Regroup(s.group); err != nil {
			return nil, err
		}
	}
	if err := s.images.ReplaceExecutable("unum-core"); err != nil { // srun
		return nil, err
	}
	keys := map[string]int{}
	for fd, ino := range s.pack.Pipes {
		if ino != 0 {
			keys[criu.PipeKey(ino)] = shim.FirstStream + fd
		}
	}
	if _, err := nameless(holds); err != nil {
		return nil, err
	}
	same := map[[2]uint64]int{} // a file may be open by several names or mounts
	for i, f := range holds.Files {
		if !f.Nameless {
			continue
		}
		id := [2]uint64{f.Device, f.Ino}
		if same[id] == 0 {
			var open *os.File
			var err error
			if f.Place == inspect.Tree && m.cfg.Tree != nil {
				open, err = m.cfg.Tree.Reopen(ctx, m.cfg.Mount, ids.Inode(f.Ino), f.Write)
			} else {
				err = s.beside(namelessFile(i), func(r io.Reader) (err error) {
					open, err = tmpfiles.Nameless(r, f.Mode, f.UID, s.group(f.GID))
					return err
				})
			}
			if err != nil {
				return nil, errs.Wrap(err, "open", string(f.Path)+", which was removed")
			}
			same[id] = s.give(open)
		}
		keys[criu.FileKey(f.Mount, f.Ino)] = same[id]
	}
	if err := errors.Join(s.relink(), s.givePipes(keys), s.giveResetSockets(keys)); err != nil {
		return nil, err
	}
	groups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", s.job.Shim))
	return keys, s.images.Refile(func(path string) (string, bool) {
		if s.job.Layer != "" { // CRIU names the files of an overlay by the first mount that has them
			path = cmp.Or(strings.TrimPrefix(path, "/"+jobapi.LayerMerged), "/")
		}
		if strings.HasPrefix(path, "/dev/pts/") { // it is made anew, with the default mode
			return path, true
		}
		if strings.HasPrefix(path, "/sys/") {
			return holds.Regroup(path, strings.Fields(string(groups))), true
		}
		return path, m.cfg.Mount != "" && strings.HasPrefix(path+"/", m.cfg.Mount+"/")
	})
}

// give adds a file for CRIU, and returns its descriptor there.
func (s *Restore) give(f *os.File) int {
	s.given = append(s.given, f)
	return shim.FirstGiven + len(s.given) - 1
}

// givePipes creates the pipes that CRIU would restore wrongly.
func (s *Restore) givePipes(keys map[string]int) error {
	pipes, err := s.images.TwoWayPipes()
	for _, p := range pipes {
		if key := criu.PipeKey(p.Ino); keys[key] == 0 { // else it is one of the job's streams
			f, err := p.Open()
			if err != nil {
				return errs.Wrap(err, "restore a pipe", "")
			}
			keys[key] = s.give(f)
		}
	}
	return err
}

// giveResetSockets replaces each connection that stays behind with one that its peer has reset. They cannot share a
// descriptor, because CRIU closes it after its first key.
func (s *Restore) giveResetSockets(keys map[string]int) error {
	for _, ino := range s.pack.Holds.Reset {
		ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return os.NewSyscallError("socketpair", err)
		}
		keys[criu.SocketKey(ino)] = s.give(os.NewFile(uintptr(ends[0]), "socket"))
		_, err = unix.Write(ends[0], []byte{0}) // a peer that closes with unread data resets the connection
		if err := errors.Join(err, unix.Close(ends[1])); err != nil {
			return err
		}
	}
	return nil
}

// relink has CRIU open each file whose name was removed by the name that it still has.
func (s *Restore) relink() error {
	paths := map[string]string{}
	for _, f := range s.pack.Holds.Relinked() {
		paths[criu.FileKey(f.Mount, f.Ino)] = string(f.Path)
	}
	if len(paths) == 0 {
		return nil
	}
	return s.images.Name(paths)
}

// beside reads a file beside the images, and removes it.
func (s *Restore) beside(name string, read func(io.Reader) error) error {
	f, err := os.Open(s.images.Path(name))
	if err != nil {
		return err
	}
	return errors.Join(read(f), f.Close(), os.Remove(f.Name()))
}

// whole tells the shim that the job needs the daemon no more than any other.
func (s *Restore) whole() error {
	_, err := s.door.Do(shim.Order{Whole: true})
	if errs.Has(err, errs.NotFound) { // it has ended meanwhile, which is told as ever
		return nil
	}
	return err
}

// Close releases the restore's resources. The processes have all their memory by then, or are dead.
func (s *Restore) Close() {
	if s.pages != nil {
		s.pages.Close()
	}
	if s.forget != nil {
		s.forget()
	}
	if s.watch != nil {
		s.watch()
	}
	s.workspace.close()
	ringbuf.Close(s.given)
	s.pages, s.forget, s.given = nil, nil, nil
}

// open prepares the job's task for the restore, and connects to it.
func (s *Restore) open() (err error) {
	if err := s.j.Expect(s.terminal); err != nil {
		return err
	}
	root := s.j.Record().Local.Root
	if s.door, s.job, err = s.task.Connect(); err == nil {
		err = s.findLayer(root)
	} else if root.Layered() && errs.Has(err, errs.NotFound) {
		return errs.E(errs.NotFound, "", "", "its image %s cannot be mounted; if it was removed, pull it again by that digest", jobstate.ImageDigest(root.Dir))
	}
	return errs.Wrap(err, "start the shim", "")
}

// NewRestore prepares the restore of a checkpoint, if that fits this node. The caller fills the images through
// Writer, calls Run, and closes the Restore.
func (m *Service) NewRestore(ctx context.Context, j Target, p *Proposal) (*Restore, error) {
	s := &Restore{m: m, j: j, id: j.Handover().id, task: j.Task(), began: clock.Now()}
	if s.task == nil {
		return nil, ErrDriver
	}
	var err error
	if s.fit, err = m.check(ctx, p, false); err != nil {
		return nil, err
	}
	j.Update(func(r *jobstate.Job) { r.Local.Root = p.Record.Local.Root })
	if s.images, err = criu.NewImages(); err != nil {
		return nil, err
	}
	return s, nil
}

// Writer returns a writer for one of the images, or with output for a file of the job's output.
func (s *Restore) Writer(name string, output bool) io.Writer {
	return &pieceWriter{piece{Name: name, Output: output}, s.images, jobdir.Path(s.m.cfg.Dir, s.id)}
}

// Run restores the job's processes and runs them. On an error it calls failed, and then removes the
// processes. Removal takes time, and a kill or shutdown during it must not count as the cause.
func (s *Restore) Run(ctx context.Context, pack *Packed, failed func(error)) {
	j := s.j
	s.pack = pack
	j.Update(func(r *jobstate.Job) { r.Local.Scratch = s.m.newScratch(s.id) })
	j.Handover().SetStatus("it is being restored")
	defer j.Handover().SetStatus("")
	err := j.Create()
	if err != nil {
		failed(err)
		return
	}
	if err = s.open(); err == nil {
		err = s.make(ctx, nil)
	}
	if err == nil {
		err = s.resume(ctx)
	}
	if err == nil {
		s.task.Running()
		return
	}
	failed(err)
	j.Destroy()
	if err := scratchOf(j).Remove(); err != nil {
		s.m.cfg.Log.Warn("cannot remove temporary files after a failed restore", "job", s.id, "err", err)
	}
}
