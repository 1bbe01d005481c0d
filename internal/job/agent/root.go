package agent

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/policy"
)

// rootFiles gives a job a root file system other than its node's: a directory in the tree, an image, or a view of
// another node's files.
type rootFiles struct {
	j    *job
	view *hostfs.View // nil unless the root is another node's; guarded by j.mu
}

// choose sets up the root of a job that starts. If the job needs its home's files only where this node's differ, the
// task compares them first.
func (rf *rootFiles) choose(spec *driver.Spec) error {
	if l := &rf.j.l; l.Like == nil {
		rf.setUpOrKill(spec, l.Root, "")
	} else if spec.Remote {
		spec.Like = l.Like
	}
	return nil
}

// recover reopens the view that a job had under an earlier daemon.
func (rf *rootFiles) recover() {
	if j := rf.j; j.rec.Local.View != "" && j.rec.Local.Root != nil && j.m.cfg.Views != nil {
		go rf.reopenView()
	}
}

// currentView returns the job's view of another node's files, or nil.
func (rf *rootFiles) currentView() *hostfs.View {
	rf.j.mu.Lock()
	defer rf.j.mu.Unlock()
	return rf.view
}

// setUpOrKill is setUp for a job that starts, and kills the job if that fails.
func (rf *rootFiles) setUpOrKill(spec *driver.Spec, root *jobstate.Root, unlike string) {
	j := rf.j
	if unlike != "" && !j.m.supportsRemoteRoots() {
		return
	}
	if err := rf.setUp(spec, root, unlike); err != nil {
		j.kill(&proto.Ending{Code: jobapi.CodeFailed, Text: fmt.Sprintf("node %v: %s", j.m.cfg.Self, errs.Line(err)), Lacks: !j.l.Pinned})
	}
}

// setUp gets the files of a root ready, and names them in spec. unlike is the path for which it was chosen.
func (rf *rootFiles) setUp(spec *driver.Spec, root *jobstate.Root, unlike string) (err error) {
	j := rf.j
	if root == nil {
		return nil
	}
	var whose string
	switch m := j.m; {
	case root.Processor != "" && root.Processor != runtime.GOARCH:
		return errs.E(errs.NotSupported, "", "", "%s", policy.OtherProcessor(runtime.GOARCH, root.Processor))
	case root.Host != 0 && root.Host != m.cfg.Self:
		return errs.E(errs.NotSupported, "", "", "the job mounts a path of node %v", root.Host)
	case root.Dir != "":
		spec.Root, whose = treeRoot(root), "those in "+root.Dir
		spec.Root.Mounts = mountsOf(&j.l, root, m.cfg.Self)
	case root.Node == m.cfg.Self:
	case !m.supportsRemoteRoots():
		return errs.E(errs.NotSupported, "", "", "a command can use the files of another node only if the shared file system is mounted at /unum")
	default:
		ps := proto.OrSameIDs(m.cfg.People)
		way := ps.Map().From(ps.Of(root.Node))
		view, err := rf.openView(root.Node, hostfs.Person{There: root.As, Here: spec.User,
			Users: way[idmap.User], Groups: way[idmap.Group]})
		if err != nil {
			return err
		}
		spec.Root, whose = &driver.Root{Dir: view.Dir, Users: way[idmap.User], Groups: way[idmap.Group]}, "those of node "+root.Node.String()
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.rec.Local.Root = root; whose == "" {
		return nil
	}
	j.rec.Differs = fmt.Sprintf("the files of job %d are %s, except for /%s, which are node %v's", j.l.Job, whose, strings.Join(jobapi.Own, ", /"), j.m.cfg.Self)
	if root.Layered() {
		j.rec.Differs = fmt.Sprintf("job %d runs the image %s", j.l.Job, jobstate.ImageDigest(root.Dir))
	}
	if unlike != "" {
		j.rec.Differs += fmt.Sprintf(": %q is not the same on both", unlike[:min(len(unlike), maxName)])
	}
	return nil
}

// openView returns a view of another node's files, with which the job lives and ends.
func (rf *rootFiles) openView(n ids.Node, p hostfs.Person) (*hostfs.View, error) {
	j := rf.j
	ctx, cancel := context.WithTimeout(context.Background(), proto.DialTimeout)
	defer cancel()
	view, release, err := j.m.cfg.Views.Get(ctx, n, p)
	if err != nil {
		return nil, err
	}
	j.mu.Lock()
	rf.view, j.rec.Local.View = view, view.Dir
	j.mu.Unlock()
	go rf.watchView(view, release, n)
	return view, nil
}

// watchView kills the job when its view of node n is lost, and releases the view in the end.
func (rf *rootFiles) watchView(view *hostfs.View, release func(), n ids.Node) {
	j := rf.j
	defer release()
	select {
	case <-view.Lost():
		j.kill(j.m.killed(fmt.Sprintf("it used the files of node %v, which became unresponsive", n)))
	case <-j.left:
	}
}

// reopenView is openView for a job of an earlier daemon.
func (rf *rootFiles) reopenView() {
	j := rf.j
	r := j.record()
	view, release := j.m.cfg.Views.Again(r.Local.View)
	if view == nil {
		j.kill(j.m.killed(fmt.Sprintf("it used the files of node %v, and lost them when the daemon ended", r.Local.Root.Node)))
		return
	}
	j.mu.Lock()
	rf.view = view
	j.mu.Unlock()
	rf.watchView(view, release, r.Local.Root.Node)
}

// treeRoot returns the driver's description of a root in the tree, else nil.
func treeRoot(r *jobstate.Root) *driver.Root {
	if r == nil || r.Dir == "" {
		return nil
	}
	return &driver.Root{Dir: r.Dir, Named: true, Fixed: r.Fixed, Layered: r.Layered()}
}

// chooseRoot says in the launch whose files the command is to see.
func (r *run) chooseRoot() error {
	a, l, h := r.ask, &r.l, r.h
	home := &jobstate.Root{Node: h.cfg.Self, As: l.As.Home, Tree: l.As.Tree, Processor: runtime.GOARCH}
	if l.Program.IsWasm() { // each node brings its own runtime
		l.Driver, l.Program.Path, home.Processor = jobapi.WasmDriver, []byte("/proc/self/exe"), ""
	}
	within := h.cfg.Here.rootOf(l.Parent, l.UID) // those are the files that its caller sees
	switch {
	case a.Like != nil && len(a.Like.Files) > jobapi.MaxStamps:
		return errs.E(errs.TooLarge, "", "", "the command needs %d files; the limit is %d", len(a.Like.Files), jobapi.MaxStamps)
	case a.Root == jobapi.RootHere, a.Root == "" && a.Like == nil && (within == nil || a.On != "" || a.Restart && within.Dir == ""):
	case within != nil && (a.Root == "" || a.Root == jobapi.RootHome):
		l.Root = within
	case a.Root == "":
		l.Root, l.Like = home, a.Like
	case a.Root == jobapi.RootHome:
		l.Root = home
	case a.Root != filepath.Clean(a.Root) || !strings.HasPrefix(a.Root+"/", jobapi.Tree):
		return errs.E(errs.Invalid, "", "", "the root must be here, home, or a directory in /unum")
	default:
		l.Root = &jobstate.Root{Dir: a.Root, Fixed: a.Fixed}
		if a.Fixed { // see package image
			_, l.Root.Processor, _ = strings.Cut(filepath.Base(a.Root), "-")
		}
		if p := &l.Program; !p.InTree() && !l.Root.Layered() {
			p.Cwd, p.CwdGone = []byte("/"), false
		}
	}
	switch {
	case a.Every > 0 && l.Program.IsWasm():
		return errs.E(errs.NotSupported, "", "", "a WebAssembly job cannot be checkpointed").WithRemedy("--detach --restart")
	case l.Root == nil:
	case l.Root.Layered():
		return checkImage(l)
	case a.Every > 0:
		return errs.E(errs.Invalid, "", "", "--checkpoint-every cannot be combined with --root: a job with checkpoints uses the files of its node, or --image")
	case a.Restart && l.Root.Node != 0:
		return errs.E(errs.Invalid, "", "", "a job with --restart must survive the loss of any machine, but one with --root home ends with its home node").WithRemedy("--root with a directory in /unum, or an archive")
	}
	return nil
}

// imagesName is the directory in the tree's root in which each user has one for images. It is meta.ImagesName.
const imagesName = ".roots"

// serveImages answers with the caller's.
func (h *Home) serveImages(ctx context.Context, c *socket.Conn, _ []byte) error {
	path, err := h.ImagesDir(ctx, c.Peer)
	if err != nil {
		return err
	}
	return c.Send([]byte(path))
}

// ImagesDir creates the directory for a user's images, and returns its path.
func (h *Home) ImagesDir(ctx context.Context, peer socket.Cred) (string, error) {
	if h.cfg.Shelf == nil {
		return "", checkpoint.ErrNoStore
	}
	who := proto.Launch{UID: peer.UID, GID: peer.GID}
	if err := h.vouch(ctx, &who); err != nil {
		return "", err
	}
	return h.cfg.Shelf.UserDir(ctx, imagesName, who.UID, who.GID)
}

// refresh has such a job see what its command has done to the files of a third node.
func (m *Manager) refresh(id ids.Job) {
	j := m.parent(id)
	if j == nil {
		return
	}
	if view := j.root.currentView(); view != nil {
		view.Sync(context.Background()) // if that node is silent the job finds out
	}
}

// rootOf returns the root of such a job of a user's; nil if it has this node's files.
func (m *Manager) rootOf(id ids.Job, uid uint32) *jobstate.Root {
	j := m.parent(id)
	if j == nil {
		return nil
	}
	if r := j.record(); r.Spec.UID == uid && r.Local.Root != nil && r.Local.Root.Node != m.cfg.Self {
		return r.Local.Root
	}
	return nil
}

// supportsRemoteRoots reports whether jobs here can have other nodes' files.
func (m *Manager) supportsRemoteRoots() bool {
	return m.cfg.Views != nil && (m.cfg.Mount == "" || m.cfg.Mount+"/" == jobapi.Tree)
}

// Borrowers returns the jobs on other nodes that end without a node because they have its files: not those that
// were typed there and are attached, which do anyway. Nodes that do not answer are left out.
func (h *Home) Borrowers(ctx context.Context, of ids.Node) (jobs []proto.JobInfo) {
	var mu sync.Mutex
	h.askAll(ctx, func(ctx context.Context, n ids.Node) {
		var list proto.ListResp
		if n != of {
			h.cfg.RPC.Call(ctx, n, proto.MethodList, proto.ListReq{}, nil, &list)
		}
		mu.Lock()
		defer mu.Unlock()
		for _, j := range list.Jobs {
			if r := &j.Record; r.Lender() == of && (r.Spec.Detached || r.Home != of) {
				jobs = append(jobs, j)
			}
		}
	})
	return jobs
}
