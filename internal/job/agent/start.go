package agent

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/proto"
)

// start starts the job's program. It returns nil, or how the attempt ended; nothing is left running then.
// The changes that a detached job makes to files are recorded in the undo logs.
func (j *job) start(undo ...ids.Inode) (end *proto.Ending) {
	m, began := j.m, time.Now()
	defer func() {
		for _, hook := range j.hooks.afterStart {
			hook(end != nil)
		}
	}()
	spec := specOf(&j.l)
	var err error
	for _, hook := range j.hooks.beforeCreate {
		err = cmp.Or(err, hook(spec))
	}
	if err != nil {
		return j.notStarted(errs.Line(err))
	}
	j.network.isolate()
	set, err := j.task.Create()
	if err != nil {
		return j.notStarted("cannot start the shim: " + err.Error())
	}
	j.supervisor.connect(set)
	for _, hook := range j.hooks.beforeStart {
		if err := hook(spec); err != nil {
			return j.startFailed(err)
		}
	}
	// From here on the next daemon finds the job, if this one is killed.
	spec.Note = j.supervisor.note()
	if err := errors.Join(j.supervisor.save(), m.cfg.Shelf.Follow(j.l.Job, j.task.PID(), undo, &inspect.Survey{})); err != nil {
		j.kill(&proto.Ending{State: jobstate.Killed, Text: fmt.Sprintf("node %v cannot save the job's metadata for a daemon restart: %v", m.cfg.Self, err)})
	}
	started, err := j.task.Start(spec)
	if started.Unlike != "" { // a file that the command needs differs here, so the job gets its home's files
		j.root.setUpOrKill(spec, j.l.Root, started.Unlike)
		spec.Like, spec.Note = nil, j.supervisor.note()
		if err = j.supervisor.save(); err == nil {
			started, err = j.task.Start(spec)
		}
	}
	if err != nil {
		return j.startFailed(err)
	}
	m.count.starts.Observe(time.Since(began).Seconds())
	j.mu.Lock()
	defer j.mu.Unlock()
	j.rec.State, j.started, j.rec.Differs = jobstate.Running, true, cmp.Or(j.rec.Differs, j.differs(started.Size))
	if j.l.Timeout > 0 {
		j.limit.expireIn(time.Duration(j.l.Timeout))
	}
	return nil
}

// completeSpec adds the lease, the environment, a queued job's launcher and a visitor's mounts to spec.
func (j *job) completeSpec(spec *driver.Spec) error {
	cfg := &j.m.cfg
	spec.Check, spec.Remote, spec.Lease = !j.l.Pinned && !j.l.Blind, j.l.TypedOn(j.home) != cfg.Self, j.lease.until()
	spec.Program.Env = j.environment()
	if !spec.Remote {
		spec.Program.Size = 0 // it is the same file
	}
	j.files.Wrap(&spec.Program)
	if v := j.l.Visit(); v != nil {
		root := jobapi.Bind{From: fmt.Sprintf("%s/@/sites/%s/%d", cfg.Mount, jobapi.VisitorsName, j.l.Job), At: strings.TrimSuffix(jobapi.Tree, "/")}
		spec.Binds = append([]jobapi.Bind{root}, v.Binds...)
	}
	return nil
}

// startFailed removes a task that did not start, and returns the job's end.
func (j *job) startFailed(err error) *proto.Ending {
	if refused, ok := errors.AsType[*driver.StartError](err); ok {
		j.reap()
		e := j.m.explain(&j.l, j.home, refused)
		lacks := e.Lacks && !j.l.Pinned && !j.l.Blind || j.l.Visit() != nil || j.l.Program.Child != nil // its own site or node may do better
		if lacks && j.queued {
			if refused.Code != jobapi.CodeFailed { // a shell's words, which name no node
				e.Text += fmt.Sprintf(" on node %v", j.m.cfg.Self)
			}
			return declinedTask(e.Text)
		}
		if lacks && j.l.Incarnation > 1 && j.l.Replica == nil { // a service counts it as a crash
			return &proto.Ending{State: jobstate.Killed, Text: e.Text} // it restarts elsewhere
		}
		e.Lacks = lacks && j.restart == never // otherwise the cluster state has it on this node
		return j.neverBegan(e)
	}
	j.task.Kill()
	j.reap()
	switch why := j.killed(); {
	case why == nil && j.queued && j.m.stopping():
		return j.m.killed("the daemon was stopped")
	case why == nil && j.queued: // the fault is this node's, such as a stall, so the queue places the job again
		return proto.Killed(fmt.Sprintf("the program could not be started on node %v: %v", j.m.cfg.Self, err))
	case why == nil:
		return j.notStarted(fmt.Sprintf("the program could not be started on node %v: %v", j.m.cfg.Self, err))
	case j.restart == never:
		return j.neverBegan(why)
	default:
		return why
	}
}

// specOf returns the part of a driver's specification that is the same for every use.
func specOf(l *proto.Launch) *driver.Spec {
	return &driver.Spec{Program: l.Program, User: l.As.Here, Options: l.Options, Limits: l.Limits, Network: l.Net, Server: l.Replica != nil, Incarnation: l.Incarnation}
}

// explain turns a driver's refusal into a job's end.
func (m *Manager) explain(l *proto.Launch, home ids.Node, f *driver.StartError) *proto.Ending {
	e := &proto.Ending{Code: f.Code, Text: f.Text, Lacks: f.Lacks}
	if f.Cwd && l.Client != 0 && !l.Program.InTree() {
		e.Text += "\ntry: cd /unum"
	} else if f.Cwd && l.Pinned && !l.Blind && l.Root == nil && l.Restart == nil && home != m.cfg.Self && !jobapi.IsOwn(string(l.Program.Cwd)) {
		e.Text += "\ntry: --root home, to use this machine's files; or cd /"
	}
	return e
}

// fits returns nil if this node has what a job needs, and otherwise why not.
func (m *Manager) fits(l proto.Launch, home ids.Node) *proto.Ending {
	if m.refusing.Load() {
		return &proto.Ending{Code: jobapi.CodeFailed, Text: errs.Line(m.errShuttingDown()), Lacks: true}
	}
	if !m.mounted() {
		return &proto.Ending{Code: jobapi.CodeFailed, Text: errs.Line(m.errUnmounted()), Lacks: true}
	}
	if err := cmp.Or(m.checkDriver(l.Driver), m.become(&l, home)); errs.Has(err, errs.Permission) && l.Assigned() {
		return nil // the node that gets the job ends it, and says why
	} else if err != nil {
		return &proto.Ending{Code: jobapi.CodeFailed, Text: errs.Line(err)}
	}
	if l.Checkpointed() {
		if e, decided := m.checkpoints.Fits(&l); decided {
			return e
		}
	}
	if l.Blind {
		return nil
	}
	if e := m.networkFits(&l); e != nil {
		return e
	}
	spec := specOf(&l)
	spec.Remote, spec.Root = l.TypedOn(home) != m.cfg.Self, treeRoot(l.Root)
	spec.Remote = spec.Remote || l.Replica != nil // its directory is only a setting, so even its home may lack it
	if refused, ok := errors.AsType[*driver.StartError](m.drivers[l.Driver].Check(l.Job, spec)); ok {
		return m.explain(&l, home, refused)
	}
	return nil
}

// differs says that the program is another file here than at home, as far as its size
// tells; "" if not. Only the tree is the same on all nodes.
func (j *job) differs(size int64) string {
	p := &j.l.Program
	if j.rec.Local.Root != nil || size == 0 || p.Size == 0 || size == p.Size {
		return ""
	}
	return fmt.Sprintf("%q on node %v differs from the file on node %v: %d bytes, not %d", p.Argv[0][:min(len(p.Argv[0]), proto.MaxName)], j.m.cfg.Self, j.l.TypedOn(j.home), size, p.Size)
}

// environment is the caller's, without what is true on its node only, and with
// the job's own names.
func (j *job) environment() [][]byte {
	drop := []string{"UNUM_JOB", "UNUM_NODE", "UNUM_SOCKET", "UNUM_ADDRESS", jobapi.AllocationVariable}
	if j.l.TypedOn(j.home) != j.m.cfg.Self {
		// Sockets and devices of the home; a display with a host name in it is
		// true anywhere.
		drop = append(drop, "SSH_AUTH_SOCK", "SSH_TTY", "TMUX", "STY", "DBUS_SESSION_BUS_ADDRESS", "WAYLAND_DISPLAY")
	}
	var out [][]byte
	for _, e := range j.l.Program.Env {
		k, v, _ := strings.Cut(string(e), "=")
		skip := j.l.TypedOn(j.home) != j.m.cfg.Self && k == "DISPLAY" && (strings.HasPrefix(v, ":") || strings.HasPrefix(v, "unix:"))
		for _, d := range drop {
			skip = skip || k == d
		}
		if !skip || k == proto.SSHAgentVariable && strings.HasPrefix(v, jobapi.Tree) { // such a socket works on every node
			out = append(out, e)
		}
	}
	if j.l.Program.Child != nil {
		return append(out, j.childVariables()...)
	}
	id := j.l.Job
	if v := j.l.Visit(); v != nil {
		id = v.Job
	}
	out = append(out, fmt.Appendf(nil, "UNUM_JOB=%d", id), fmt.Appendf(nil, "UNUM_NODE=%v", j.m.cfg.Self))
	if j.m.cfg.Socket != "" {
		out = append(out, []byte("UNUM_SOCKET="+j.m.cfg.Socket))
	}
	if addr := j.record().Local.Net.LANAddress(); addr != "" {
		out = append(out, []byte("UNUM_ADDRESS="+addr))
	}
	// Root's systemctl refuses a private connection to a systemd whose PID it cannot see.
	const forceBus = "SYSTEMCTL_FORCE_BUS"
	if j.l.As.Here.UID == 0 && j.l.Program.Getenv(forceBus) == "" && exists("/run/systemd/system") {
		out = append(out, []byte(forceBus+"=1"))
	}
	return out
}

func (j *job) notStarted(text string) *proto.Ending {
	if j.l.Visit() != nil {
		return declinedTask(text)
	}
	return j.neverBegan(&proto.Ending{Code: jobapi.CodeFailed, Text: text})
}

// begunAs tells the home of the job's start, or of the end that it has found instead.
func (j *job) begunAs(e *proto.Ending) proto.ToHome {
	r := j.record()
	return proto.ToHome{Started: e == nil, End: e, Differs: r.Differs, Borrows: r.Lender(), Pipes: len(j.l.Program.Pipes) > 0}
}
