package proc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/clock"
	"github.com/unum-os/unum/internal/criu"
	"github.com/unum-os/unum/internal/errs"
	"github.com/unum-os/unum/internal/ids"
	"github.com/unum-os/unum/internal/proc/held"
	"github.com/unum-os/unum/internal/proc/jobapi"
	"github.com/unum-os/unum/internal/proc/pages"
	"github.com/unum-os/unum/internal/proc/ring"
	"github.com/unum-os/unum/internal/proc/scratch"
	"github.com/unum-os/unum/internal/proc/shim"
	"github.com/unum-os/unum/internal/wire"
)

// firstLease is that of an attached job that has arrived. If its old node dies just then, its home
// has first to find that out.
const firstLease = 2 * leaseTerm

// arrival is a move as the new node does it.
type arrival struct {
	m    *Manager
	from ids.Node
	t    *talk
	p    *proposal
	pack *packed

	j      *job
	leave  func() // of Manager.enter
	dir    string // the job's, if it is detached
	can    criu.Abilities
	door   *shim.Door
	job    held.Job
	images *criu.Images
	worker *criu.Worker
	given  []*os.File
	pages  *pages.Fetcher
	drop   func(context.Context) error // the old node's locks
	forget func()

	asked bool // the record may say that the job is this node's
	spent bool // and the old node cannot have it back
}

// serveMove takes a job from another node.
func (m *Manager) serveMove(ctx context.Context, from ids.Node, conn net.Conn) {
	defer conn.Close()
	a := &arrival{m: m, from: from, t: &talk{Conn: conn}}
	first, _, err := a.hear()
	if a.p = first.Proposal; err != nil || a.p == nil {
		return
	}
	defer a.close()
	base, err := a.admit(ctx)
	if err != nil {
		a.t.send(toOld{Refused: refuse(err)})
		return
	}
	ctx, cancel := m.lingering()
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		conn.SetReadDeadline(time.Unix(1, 0))
		conn.Close()
	})()
	for _, step := range []func(context.Context) error{a.prepare, a.receive, a.restore, a.take, a.resume} {
		if err := step(ctx); err != nil {
			a.fail(base, err)
			return
		}
	}
	a.j.arrived(base, a.leave)
	m.reach(StepRuns)
	a.t.send(toOld{Runs: true})
	if err = a.complete(ctx); err != nil {
		a.t.send(toOld{Refused: refuse(err), Spent: true})
		return
	}
	a.t.send(toOld{Whole: true})
}

// hear returns the next message of the old node, with its bytes.
func (a *arrival) hear() (m toNew, body []byte, err error) {
	limit := stepLimit
	if a.p != nil {
		limit += time.Duration(a.p.Holds.Memory/criuRate) * time.Second
	}
	a.t.SetReadDeadline(time.Now().Add(limit))
	f, err := wire.ReadFrame(a.t.Conn, maxMessage)
	if err != nil {
		return m, nil, errs.E(errs.Unavailable, "", "", "node %v has given the move up, or is silent", a.from)
	}
	err = wire.Unmarshal(f.Header, &m)
	return m, f.Body, err
}

// admit makes room for the job, if it fits here.
func (a *arrival) admit(ctx context.Context) (base context.Context, err error) {
	m, p, r := a.m, a.p, a.p.Record
	if r.Node != m.cfg.Self || len(r.Argv) == 0 || p.Mount != m.cfg.Mount {
		return nil, errs.E(errs.NotSupported, "", "", "the tree is mounted at %s there, not at %s", m.cfg.Mount, p.Mount)
	}
	if a.can, err = m.criu.Abilities(ctx); err != nil {
		return nil, err
	}
	if err := m.criu.Runs(ctx, p.CPU); err != nil {
		return nil, err
	}
	if m.cfg.Accept != nil {
		if err := m.cfg.Accept(Demand{UID: r.UID, Argv: r.Argv, Cwd: r.Cwd, Memory: uint64(max(p.Holds.Memory, 0))}); err != nil {
			return nil, err
		}
	}
	if err := m.sums.Alike(&p.Holds, false); err != nil {
		return nil, err
	}
	l := launch{Job: r.Job, Incarnation: r.Incarnation, UID: r.UID, GID: p.GID, Detach: r.Detached, Timeout: p.Limit,
		Program: jobapi.Program{Argv: r.Argv, Stdio: p.Stdio, Env: [][]byte{append([]byte("TMPDIR="), p.Temp...)}}}
	r.Scratch = scratch.Own(fmt.Sprintf("%s%d-%x", scratch.Prefix, r.Job, rand.Uint64()))
	a.j = m.newJob(l, r.Home)
	a.j.rec, a.j.arriving, a.j.moving = r, true, fmt.Sprintf("it is coming from %v", a.from)
	base, a.leave, err = m.enter(a.j)
	return base, err
}

// prepare does what can be done while the job still runs at its old node.
func (a *arrival) prepare(ctx context.Context) error {
	j, m := a.j, a.m
	// A new shim: the threads of one that has had jobs have numbers which this job may have.
	v, err := m.spawn()
	if err != nil {
		return errs.Wrap(err, "start the shim", "")
	}
	j.mu.Lock()
	j.proc, j.cg, j.set, j.nums = v.proc, v.cg, v.set, v.nums
	j.mu.Unlock()
	j.connect(v.link)
	var files []*os.File
	if j.l.Detach {
		a.dir = m.jobDir(j.l.Job)
		dir, err := j.makeDir(a.dir)
		if err == nil {
			defer dir.Close()
			files, err = append(files, dir), writeMeta(a.dir, j)
		}
		if err != nil {
			return errs.Wrap(err, "keep its output", "")
		}
	}
	spec := j.spec(m.number())
	spec.Arrives = true
	if err := shim.Give(v.link, shim.ToShim{Spec: spec}, files); err != nil {
		return errs.Wrap(err, "start the shim", "")
	}
	if a.door, a.job, err = j.knock(); err != nil {
		return errs.Wrap(err, "start the shim", "")
	}
	if a.images, err = criu.NewImages(); err != nil {
		return err
	}
	m.reach(StepFits)
	return a.t.send(toOld{Fits: true, Lazy: a.can.Lazy})
}

// receive takes the pieces.
func (a *arrival) receive(context.Context) error {
	for a.pack == nil {
		m, body, err := a.hear()
		if err == nil && m.Piece != nil {
			err = m.Piece.put(a.images, a.dir, body)
		}
		if a.pack = m.Packed; err != nil {
			return err
		}
	}
	a.m.reach(StepReceived)
	if len(a.pack.Holds.PIDs) == 0 {
		return errs.E(errs.Invalid, "", "", "it has no processes")
	}
	if a.dir != "" {
		return keepOnly(a.dir, a.pack.Output)
	}
	return nil
}

// restore makes the processes, which do not run yet.
func (a *arrival) restore(ctx context.Context) error {
	m, p := a.m, a.pack
	ctx, cancel := criuTime(ctx, p.Holds.Memory)
	defer cancel()
	keys, err := a.unpack(ctx)
	if err != nil {
		return err
	}
	if len(p.Locks) > 0 {
		if m.cfg.Tree == nil {
			return errs.E(errs.NotSupported, "", "", "there is no tree")
		}
		pids, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", a.job.Shim))
		a.drop, a.forget = m.cfg.Tree.Inherit(p.Locks, func(thread uint32) bool {
			its, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", thread))
			return err == nil && its == pids
		})
		if err := a.images.AddLocks(p.Locks); err != nil {
			return err
		}
	}
	var theirs *os.File
	if a.worker, theirs, err = criu.NewWorker(a.images); err != nil {
		return err
	}
	tool := &shim.Tool{Argv: a.can.Tool.Argv, Mounts: a.j.record().Scratch.Mounts()}
	started, err := a.door.Do(shim.Order{Restore: tool}, append([]*os.File{theirs, a.worker.Socket(), a.images.Dir}, a.given...)...)
	theirs.Close()
	if err != nil {
		return err
	}
	a.job.Program, a.job.Not = p.Holds.PIDs[0], started.Tool
	if p.Lazy {
		if err := a.fetch(ctx); err != nil {
			return err
		}
		var stop func() bool
		ctx, stop = a.pages.Guard(ctx)
		defer stop()
	}
	if err := a.worker.Restore(keys, p.Lazy); err != nil {
		return err
	}
	if err := a.worker.Until(ctx, criu.Restored); err != nil {
		return err
	}
	m.reach(StepRestored)
	// While they are still root's: their user must not get at what CRIU was led to open.
	if a.job.Images, err = a.images.Device(); err != nil {
		return err
	}
	holds, err := held.Take(a.job, true)
	if err == nil {
		err = holds.Same(&p.Holds)
	}
	if err == nil && a.pages != nil {
		err = a.pages.Ready()
	}
	if err != nil {
		return err
	}
	return a.t.send(toOld{Ready: true})
}

// unpack lays the job's files ready, and returns which descriptors of CRIU's stand for what.
func (a *arrival) unpack(ctx context.Context) (map[string]int, error) {
	m, holds := a.m, &a.pack.Holds
	if err := m.sums.Alike(holds, true); err != nil {
		return nil, err
	}
	if err := a.beside(bundleFile, func(r io.Reader) error { return a.j.record().Scratch.Unpack(r, holds.Scratch()) }); err != nil {
		return nil, err
	}
	keys := map[string]int{}
	for fd, ino := range a.pack.Pipes {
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
			if f.Place == held.Tree && m.cfg.Tree != nil {
				open, err = m.cfg.Tree.Reopen(ctx, m.cfg.Mount, ids.Inode(f.Ino), f.Write)
			} else {
				err = a.beside(namelessFile(i), func(r io.Reader) (err error) {
					open, err = scratch.Nameless(r, f.Mode, f.UID, f.GID)
					return err
				})
			}
			if err != nil {
				return nil, errs.Wrap(err, "open", string(f.Path)+", which was removed")
			}
			same[id], a.given = shim.FirstGiven+len(a.given), append(a.given, open)
		}
		keys[criu.FileKey(f.Mount, f.Ino)] = same[id]
	}
	groups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", a.job.Shim))
	return keys, a.images.Refile(func(path string) (string, bool) {
		if path == holds.Terminal {
			return held.Terminal(a.job.Shim), true
		}
		if strings.HasPrefix(path, "/sys/") {
			return holds.Regroup(path, strings.Fields(string(groups))), true
		}
		return path, m.cfg.Mount != "" && strings.HasPrefix(path+"/", m.cfg.Mount+"/")
	})
}

// beside reads a file beside the images, and removes it.
func (a *arrival) beside(name string, read func(io.Reader) error) error {
	f, err := os.Open(a.images.Path(name))
	if err != nil {
		return err
	}
	return errors.Join(read(f), f.Close(), os.Remove(f.Name()))
}

// fetch begins to bring the memory that the images lack.
func (a *arrival) fetch(ctx context.Context) error {
	layout, err := pages.NewLayout(a.images, a.pack.Holds.PIDs)
	if err != nil {
		return err
	}
	dctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := a.m.cfg.RPC.Dial(dctx, a.from, streamPages)
	if err != nil {
		return err
	}
	var l *net.UnixListener
	if err = (&talk{Conn: conn}).send(pagesReq{a.p.Record.Job, a.p.Record.Move}); err == nil {
		l, err = net.ListenUnix("unix", &net.UnixAddr{Name: a.images.Path(criu.LazySocket)})
	}
	if err != nil {
		conn.Close()
		return err
	}
	l.SetUnlinkOnClose(false) // by then its path may be of other images
	conn.SetDeadline(time.Time{})
	a.pages = pages.Fetch(layout, l, conn, a.door)
	return nil
}

// take has the record say that the job is this node's.
func (a *arrival) take(ctx context.Context) error {
	j, m := a.j, a.m
	if said, _, err := a.hear(); err != nil {
		return err
	} else if !said.Yours {
		return errs.E(errs.Invalid, "", "", "node %v says things out of their order", a.from)
	}
	m.reach(StepYours)
	r := j.record()
	var lease clock.Instant
	if r.Restart {
		if lease = m.cfg.Session(); lease <= clock.Now() {
			return errs.E(errs.Unavailable, "", "", "node %v has no session with the tree", m.cfg.Self)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	a.asked, r.Offer = true, &Offer{a.from, r.Move} // if it does not begin here after all
	if err := m.cfg.Registry.Commit(ctx, r); err != nil {
		return errs.Wrap(err, "tell the record", "")
	}
	j.mu.Lock()
	j.lease = lease
	j.mu.Unlock()
	m.reach(StepTaken)
	return nil
}

// resume has the processes run.
func (a *arrival) resume(ctx context.Context) error {
	j, m, p := a.j, a.m, a.pack
	ctx, cancel := criuTime(ctx, 0)
	defer cancel()
	if !a.worker.Waits() {
		return criu.ErrDied
	}
	if a.pages != nil {
		var stop func() bool
		ctx, stop = a.pages.Guard(ctx)
		defer stop()
	}
	if err := a.worker.Until(ctx, criu.Complete); err != nil {
		a.spent = err == criu.ErrDied // else it has killed them, or holds them until they are
		return err
	}
	m.reach(StepComplete)
	a.spent = true
	if a.drop != nil {
		if err := a.drop(ctx); err != nil {
			return errs.Wrap(err, "take over its locks", "")
		}
	}
	now := clock.Now()
	j.mu.Lock()
	if !j.l.Detach {
		j.lease = now.Add(firstLease)
	} else if j.rec.Restart && now < j.lease { // it is still the same session
		j.lease = max(j.lease, m.cfg.Session())
	}
	if p.Left != 0 {
		j.until = now.Add(time.Duration(p.Left))
	}
	j.program, j.cg = a.job.Program, &cgroup{j.cg.dirs, j.cg.cpu() - time.Duration(p.CPU)}
	j.rec.CPUBefore = p.CPU
	run := &shim.Run{Program: j.program, Deadline: deadline(j.lease), Streams: p.Streams}
	j.mu.Unlock()
	run.Note = j.shimNote()
	if _, err := a.door.Do(shim.Order{Run: run}); err != nil {
		return err
	}
	var from shim.FromShim
	j.link.SetReadDeadline(time.Now().Add(startTimeout))
	if err := shim.Read(j.link, &from); err != nil || from.Started == 0 {
		return errs.E(errs.IO, "", "", "its shim does not take it")
	}
	j.link.SetReadDeadline(time.Time{})
	if err := a.worker.Until(ctx, criu.End); err != nil && err != criu.ErrDied { // to die is to let them go, too
		return err
	}
	if a.pages != nil {
		return nil
	}
	return a.whole()
}

// whole tells the shim that the job needs the daemon no more than any other.
func (a *arrival) whole() error {
	_, err := a.door.Do(shim.Order{Whole: true})
	if errs.Has(err, errs.NotFound) { // it has ended meanwhile, which is told as ever
		return nil
	}
	return err
}

// arrived makes a job that runs again one like any other. leave is called when it has ended.
func (j *job) arrived(base context.Context, leave func()) {
	j.release()
	j.mu.Lock()
	j.arriving = false
	j.mu.Unlock()
	go func() {
		defer leave()
		if j.l.Detach {
			j.letGo()
			done := make(chan struct{})
			if j.record().Restart {
				go j.hold(base, done)
			}
			j.note(j.m.jobDir(j.l.Job))
			j.attendDetached(base, done)
			return
		}
		j.attendAgain(base)
	}()
}

// complete returns when the job needs nothing more of its old node, or is dead.
func (a *arrival) complete(ctx context.Context) error {
	j := a.j
	defer j.setMoving("")
	if a.pages == nil {
		return nil
	}
	j.setMoving(fmt.Sprintf("its memory is still coming from %v", a.from))
	err := a.pages.Wait(ctx)
	if err == nil {
		err = a.whole()
	}
	if err != nil {
		j.kill(a.m.killed(fmt.Sprintf("it had just moved there, and a part of its memory has not come from node %v", a.from)))
		a.m.cfg.Log.Warn("the memory of a job that has moved here does not come", "job", j.l.Job, "err", err)
		<-j.dead
	}
	return err
}

// fail leaves nothing of a job that has not begun to run here, and says so.
func (a *arrival) fail(ctx context.Context, why error) {
	j, m := a.j, a.m
	m.cfg.Log.Info("a job has not moved here", "job", j.l.Job, "from", a.from, "err", why)
	if j.link != nil {
		j.kill(nil)
		j.reap()
		j.letGo()
	} else {
		close(j.dead)
	}
	a.close()
	r := j.record()
	if err := r.Scratch.Remove(); err != nil {
		m.cfg.Log.Warn("temporary files of a job that has not moved here cannot be removed", "job", r.Job, "err", err)
	}
	if a.dir != "" {
		os.RemoveAll(a.dir)
	}
	r.State, r.End = Lost, m.cfg.Clock.Wall().UnixNano()
	r.Text = fmt.Sprintf("it was lost while it moved from node %v to %v: %s", a.from, m.cfg.Self, plainly(why))
	if a.spent {
		m.remember(r)
	}
	a.leave()
	a.t.send(toOld{Refused: refuse(why), Spent: a.spent})
	if !a.spent { // the old node closes when it has the job back
		a.t.SetReadDeadline(time.Now().Add(commitTimeout))
		io.Copy(io.Discard, a.t.Conn)
	}
	for a.asked && ctx.Err() == nil { // else the next daemon finds it gone
		c, cancel := context.WithTimeout(ctx, commitTimeout)
		err := m.cfg.Registry.Commit(c, r)
		if cancel(); err == nil {
			m.remember(r)
		}
		if err == nil || errs.Has(err, errs.Stale) { // it is not this node's
			return
		}
		time.Sleep(resolveAgain)
	}
}

// close lets go of what the move has needed. The processes have all their memory, or are dead.
func (a *arrival) close() {
	if a.pages != nil {
		a.pages.Close()
	}
	if a.forget != nil {
		a.forget()
	}
	if a.worker != nil {
		a.worker.Close()
	}
	if a.images != nil {
		a.images.Close()
	}
	if a.door != nil {
		a.door.Close()
	}
	ring.Close(a.given)
	a.pages, a.forget, a.worker, a.images, a.door, a.given = nil, nil, nil, nil, nil, nil
}
