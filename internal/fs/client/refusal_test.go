package client

import (
	"context"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// tenant is a job with a directory, and in it a locked file.
type tenant struct {
	req       vfs.Request // its Pid is also its sandbox and its ID
	dir, file ids.Inode
	fh        uint64
	killed    atomic.Bool
	opaque    atomic.Bool
}

// jobNode is node 2, which runs a service and a long job.
type jobNode struct {
	*woods
	node          *life
	other         *Client
	service, long *tenant
	harmed        bool // the test expects programs outside jobs to lose changes
	invalidated   atomic.Pointer[func(ids.Inode)]
}

var tenantLock = meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 10, Type: syscall.F_WRLCK}

func newJobNode(t *testing.T) *jobNode {
	t.Parallel()
	return jobNodeIn(&woods{world: newWorld(t)})
}

func jobNodeIn(w *woods) *jobNode {
	const noPID = 1 << 22
	n := &jobNode{woods: w, service: &tenant{req: vfs.Request{Pid: noPID + 1}}, long: &tenant{req: vfs.Request{Pid: noPID + 2}}}
	m, err := fusefs.NewMemory()
	n.ok(err)
	w.freeLater(m)
	n.start(m)
	n.other = n.client(1)
	for name, j := range map[string]*tenant{"service": n.service, "long": n.long} {
		d, err := n.node.Mkdir(n.ctx, j.req, ids.RootInode, name, 0o755)
		n.ok(err)
		f, o, err := n.node.Create(n.ctx, j.req, d.Attr.Ino, "data", 0o644, syscall.O_RDWR)
		n.ok(err)
		j.dir, j.file, j.fh = d.Attr.Ino, f.Attr.Ino, o.Handle
		n.ok(n.node.SetLock(n.ctx, j.req, j.file, j.fh, tenantLock, false))
		n.ok(n.put(j, "old"))
	}
	n.ok(n.node.Settle(n.ctx))
	return n
}

// start starts a daemon without background flushes.
func (n *jobNode) start(m *fusefs.Memory) {
	l := n.born(2, m)
	l.root.flusher.manual.Store(true)
	l.Authors().SandboxOf = func(thread int) int { return thread }
	l.Authors().Jobs = func() (all []authors.Job, _ bool) {
		for _, j := range []*tenant{n.service, n.long} {
			all = append(all, authors.Job{ID: ids.Job(j.req.Pid), Incarnation: 1, Sandbox: int(j.req.Pid), Restartable: true,
				Opaque: j.opaque.Load(), Idle: true, Kill: func(string) { j.killed.Store(true) }})
		}
		return all, true
	}
	l.SetKernel(kern{func(ino ids.Inode) {
		if f := n.invalidated.Load(); f != nil {
			(*f)(ino)
		}
	}})
	go l.Run(n.ctx)
	n.node = l
}

func (n *jobNode) put(j *tenant, text string) error {
	_, err := n.node.Write(n.ctx, j.req, j.file, j.fh, 0, []byte(text), vfs.WriteInfo{})
	n.node.Replied(vfs.OpWrite, j.file)
	return err
}

func (n *jobNode) touch(j *tenant, name string) error {
	_, err := n.node.Mknod(n.ctx, j.req, j.dir, name, syscall.S_IFREG|0o644, 0)
	return err
}

// work leaves a write of each job pending, and a new name if names is set.
func (n *jobNode) work(names bool) {
	for _, j := range []*tenant{n.service, n.long} {
		if n.ok(n.put(j, "new")); names {
			n.ok(n.touch(j, "made"))
		}
	}
}

func (n *jobNode) cutOff() { n.hub.away.Store(1 << 2); n.isAway(2, true) }
func (n *jobNode) heal()   { n.hub.away.Store(0); n.until(n.node.Ready) }

func (n *jobNode) fence(job ids.Job) error {
	q := server.FenceRequest{Caller: server.Caller{Group: ids.RootGroup}, Node: 2, Job: job, UpTo: 1}
	_, err := port{n.hub, 1}.Call(n.ctx, 1, server.MethodFence, q, nil, nil)
	return err
}

func (n *jobNode) fenceService() { n.ok(n.fence(ids.Job(n.service.req.Pid))) }

// expect checks what a node sees of a job's file, and how many names its directory has.
func (n *jobNode) expect(c *Client, j *tenant, text string, names uint64) {
	n.t.Helper()
	got := make([]byte, len(text))
	_, err := c.Read(n.ctx, who, j.file, 0, 0, got)
	c.Replied(vfs.OpRead, j.file)
	n.ok(err)
	d, err := c.GetAttr(n.ctx, who, j.dir)
	if n.ok(err); string(got) != text || d.Attr.Size != names {
		n.t.Errorf("the file has %q and its directory %d names, want %q and %d", got, d.Attr.Size, text, names)
	}
}

// expectLongJob checks that the long job has lost nothing.
func (n *jobNode) expectLongJob(names uint64) {
	n.t.Helper()
	n.ok(n.node.Fsync(n.ctx, n.long.req, n.long.file, n.long.fh, false))
	if err, all := n.node.Secure(n.ctx, 1), n.node.Authors(); !n.harmed || !all.Spared(all.Of(n.long.req.Pid), 1) {
		n.ok(err)
	}
	n.expect(n.other, n.long, "new", names)
	if err := n.other.SetLock(n.ctx, who, n.long.file, 0, tenantLock, false); !errs.Has(err, errs.LockHeld) || n.long.killed.Load() {
		n.t.Errorf("the long job: killed %v, a request for its lock: %v", n.long.killed.Load(), err)
	}
}

// expectRefused checks that the service is killed and can change nothing.
func (n *jobNode) expectRefused() {
	n.t.Helper()
	s := n.service
	_, cut := n.node.SetAttr(n.ctx, s.req, s.file, 0, vfs.SetAttr{Mask: meta.SetSize})
	_, _, atLeader := n.node.Tmpfile(n.ctx, s.req, s.dir, 0o600, syscall.O_RDWR)
	b, err := n.node.Begin(n.ctx, 0)
	n.ok(err)
	_, published := b.Commit(n.ctx, 0, nil, []meta.Op{{Kind: meta.OpSetAttr, Ino: s.file, Mask: meta.SetSize}})
	for i, err := range []error{n.put(s, "bad"), n.touch(s, "bad"), cut, atLeader, published} {
		if !errs.Has(err, errs.IO) {
			n.t.Errorf("change %d of a refused job: %v", i, err)
		}
	}
	if !s.killed.Load() {
		n.t.Error("the refused job was not killed")
	}
}

// expectSaved checks the latest saved content of the service's file.
func (n *jobNode) expectSaved(text string) {
	n.t.Helper()
	n.until(func() bool { return len(n.node.aside) > 0 })
	files := <-n.node.aside
	if !slices.ContainsFunc(files, func(f lostfound.File) bool {
		return f.Attr.Ino == n.service.file && string(f.Changed[len(f.Changed)-1].Data) == text
	}) {
		n.t.Errorf("%q is not among the saved changes %+v", text, files)
	}
}

func inBackground(f func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	return done
}

func TestFenceSparesOtherJobs(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	for name, c := range map[string]struct {
		names     uint64 // pending for each job
		flushing  bool
		successor bool
	}{"pending": {1, false, true}, "untouched": {1, false, false}, "flushing files": {0, true, true}, "flushing names": {1, true, true}} {
		t.Run(name, func(t *testing.T) {
			n := newJobNode(t)
			if err := n.fence(1); !errs.Has(err, errs.Busy) {
				t.Errorf("a fence on a responsive node: %v", err)
			}
			n.work(c.names > 0)
			n.hub.away.Store(1 << 2)
			synced := inBackground(func() error {
				if !c.flushing {
					return nil
				}
				return n.node.Fsync(n.ctx, n.long.req, n.long.file, n.long.fh, false)
			})
			n.cutOff()
			wrote := inBackground(func() error { return n.put(n.service, "bad") })
			made := inBackground(func() error { return n.touch(n.service, "blocked") })
			n.fenceService()
			if l, err := n.other.GetLock(n.ctx, who, n.long.file, 0, tenantLock); err != nil || l.Type != syscall.F_WRLCK {
				t.Errorf("a test of the long job's lock: %+v, %v", l, err)
			}
			text := "old"
			if c.successor {
				if l, err := n.other.GetLock(n.ctx, who, n.service.file, 0, tenantLock); err != nil || l.Type != syscall.F_UNLCK {
					t.Errorf("the successor finds the lock %+v: %v", l, err)
				}
				text = "2nd"
				n.write(n.other, n.service.file, n.open(n.other, n.service.file), 0, []byte(text))
			}
			n.heal()
			if n.ok(<-synced); <-wrote == nil || <-made == nil {
				t.Error("a blocked request of the fenced job has succeeded")
			}
			n.ok(n.other.SetLock(n.ctx, who, n.service.file, 0, tenantLock, false))
			n.expectRefused()
			n.expectLongJob(1 + c.names)
			n.expect(n.other, n.service, text, 1)
			n.expect(n.node.root, n.service, text, 1)
			n.expectSaved("new")
			n.until(n.node.root.backlog.clean)
			if b := n.node.root.backlog; b.bytes.Load() != 0 || b.cost.Load() != 0 {
				t.Errorf("an empty backlog has %d bytes and a cost of %d", b.bytes.Load(), b.cost.Load())
			}
		})
	}
}

// lateAway commits that a session is away, but tells the leader only when released.
type lateAway struct {
	server.Replica
	released <-chan struct{}
}

func (r lateAway) Propose(ctx context.Context, cmd []byte) (any, uint64, error) {
	result, index, err := r.Replica.Propose(ctx, cmd)
	if c, _ := meta.DecodeCommand(cmd); c != nil && c.Away != nil {
		<-r.released
	}
	return result, index, err
}

func TestFencedLockWhileSessionExpires(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	held, release := context.WithCancel(t.Context())
	defer release()
	w := newTunedWorld(t, func(c *server.Config) { c.Replica = lateAway{c.Replica, held.Done()} })
	n := jobNodeIn(&woods{world: w})
	n.cutOff()
	n.fenceService()
	brief, cancel := context.WithTimeout(n.ctx, 300*time.Millisecond)
	defer cancel()
	if l, err := n.other.GetLock(brief, who, n.service.file, 0, tenantLock); err == nil && l.Type != syscall.F_UNLCK {
		t.Errorf("during the expiry, the successor finds the lock %+v", l)
	} else if err != nil && brief.Err() == nil {
		t.Errorf("the successor does not wait for the expiry: %v", err)
	}
	release()
	if l, err := n.other.GetLock(n.ctx, who, n.service.file, 0, tenantLock); err != nil || l.Type != syscall.F_UNLCK {
		t.Errorf("after the expiry, the successor finds the lock %+v: %v", l, err)
	}
}

func TestFenceOfOpaqueJob(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	for name, daemonWrote := range map[string]bool{"all attributed": false, "the daemon has written": true} {
		t.Run(name, func(t *testing.T) {
			n := newJobNode(t)
			n.service.opaque.Store(true)
			if n.work(true); daemonWrote {
				n.ok(n.touch(&tenant{dir: ids.RootInode}, "undo"))
			}
			n.cutOff()
			n.fenceService()
			n.heal()
			n.expectRefused()
			n.expect(n.other, n.service, "old", 1)
			n.harmed = daemonWrote
			n.expectLongJob(2)
			if e, _ := n.other.Lookup(n.ctx, who, ids.RootInode, "undo"); e.Attr.Ino != 0 {
				t.Error("a change that may be the fenced job's was committed")
			}
		})
	}
}

// The flush was committed just before the outage, and only its reply was lost.
func TestFenceAfterUnansweredFlush(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	n := newJobNode(t)
	n.work(true)
	n.node.port.last.Store(true)
	synced := inBackground(func() error { return n.node.Settle(n.ctx) })
	n.isAway(2, true)
	n.fenceService()
	n.node.port.dead.Store(false)
	n.ok(<-synced)
	n.expectLongJob(2)
	n.expect(n.node.root, n.service, "new", 2)
}

// A blocked write has locked a page, so the dirty mapped pages come back only during the refusal. A flush that the
// network has delayed arrives after it.
func TestFenceRefusesLatePagesAndRequests(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	n := newJobNode(t)
	n.work(false)
	s, c := n.service, n.node.root
	st, _ := c.sess.Current()
	late := server.ApplyRequest{Caller: c.sess.Caller(st), Seq: 1000, At: clock.Now(), Ops: []meta.Op{{Kind: meta.OpSetAttr, Ino: s.file, Mask: meta.SetSize}}}
	page, unlock := context.WithCancel(n.ctx)
	defer unlock()
	n.invalidated.Store(new(func(ino ids.Inode) {
		if ino == s.file {
			<-page.Done()
			c.Write(n.ctx, who, ino, s.fh, 0, []byte("map"), vfs.WriteInfo{FromCache: true})
		}
	}))
	n.cutOff()
	go func() { n.put(s, "bad"); unlock() }()
	n.fenceService()
	n.heal()
	if _, err := n.node.port.Call(n.ctx, 1, server.MethodApply, late, nil, nil); !errs.Has(err, errs.Busy) {
		t.Errorf("a request from before the refusal: %v", err)
	}
	n.expectLongJob(1)
	n.expect(n.other, s, "old", 1)
	n.expectSaved("map")
}

func TestFenceOutlivesTheDaemon(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	t.Run("killed afterwards", func(t *testing.T) {
		n := newJobNode(t)
		n.work(true)
		n.cutOff()
		n.fenceService()
		n.heal()
		n.start(n.kill(n.node))
		n.expectRefused()
		n.expectLongJob(2)
		n.expect(n.other, n.service, "old", 1)
	})
	t.Run("a step that has exited", func(t *testing.T) {
		n := newJobNode(t)
		step := &tenant{req: vfs.Request{Pid: n.long.req.Pid + 1}, dir: n.service.dir}
		n.ok(n.touch(step, "late"))
		n.ok(n.put(n.long, "new"))
		n.cutOff()
		n.node.JobEnded(authors.Job{ID: 8, Sandbox: int(step.req.Pid), Root: 7, RootIncarnation: 1}, func() {})
		n.start(n.kill(n.node))
		n.ok(n.fence(7))
		n.heal()
		n.expectLongJob(1)
		n.expect(n.other, n.service, "old", 1)
	})
	t.Run("killed before", func(t *testing.T) {
		n := newJobNode(t)
		n.work(true)
		n.cutOff()
		n.start(n.kill(n.node))
		page, unlock := context.WithCancel(n.ctx) // locked by a read that the kernel has resent
		defer unlock()
		n.invalidated.Store(new(func(ino ids.Inode) {
			if ino == n.service.file {
				<-page.Done()
			}
		}))
		go func() { n.node.Read(n.ctx, n.service.req, n.service.file, 0, 0, make([]byte, 3)); unlock() }()
		n.fenceService()
		n.heal()
		n.expectRefused()
		n.expect(n.other, n.service, "old", 1)
		n.expectSaved("new")
		n.expectLongJob(2)
	})
	t.Run("killed twice, with a flush under way", func(t *testing.T) {
		n := newJobNode(t)
		n.ok(n.touch(n.long, "made"))
		n.hub.away.Store(1 << 2)
		ctx, cancel := context.WithCancel(n.ctx)
		flushed := inBackground(func() error { return n.node.Settle(vfs.Abortable(ctx)) })
		n.until(func() bool { return n.node.root.sess.InFlight() > 0 })
		n.work(false)
		n.cutOff()
		cancel()
		<-flushed
		n.start(n.kill(n.node))
		n.start(n.kill(n.node))
		n.fenceService()
		n.heal()
		n.expectRefused()
		n.expect(n.other, n.service, "old", 1)
		n.expectLongJob(2)
	})
}

func TestFenceWithoutSession(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	n := newJobNode(t)
	n.work(true)
	n.cutOff()
	n.ok(n.fence(0))
	n.until(func() bool { return !n.session(2, func(meta.SessionInfo) bool { return true }) })
	n.fenceService()
	n.heal()
	n.expectRefused()
	if all := n.node.Authors(); all.Spared(all.Of(n.long.req.Pid), 1) || !all.Spared(all.In(3), 1) {
		t.Error("a lost session must affect exactly the jobs that have used it")
	}
}

func TestTakenLockCostsOneJob(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	n := newJobNode(t)
	n.ok(n.touch(n.service, "protected"))
	n.ok(n.put(n.long, "new"))
	n.hub.away.Store(1 << 2)
	n.ok(n.other.SetLock(n.ctx, who, n.service.file, 0, tenantLock, true))
	n.heal()
	n.expectRefused()
	n.expectLongJob(1)
	n.expect(n.other, n.service, "old", 1)
}

func TestJobThatSawRefusedChangesIsLost(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	n := newJobNode(t)
	n.work(true)
	o, err := n.node.Open(n.ctx, n.long.req, n.service.file, syscall.O_RDONLY, false)
	n.ok(err)
	n.node.Release(n.service.file, o.Handle, 0, false)
	n.cutOff()
	n.fenceService()
	n.heal()
	if n.expect(n.other, n.long, "old", 1); !n.long.killed.Load() {
		t.Error("the job that has seen a refused change lives")
	}
}
