package agent

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sched/policy"
)

// rootFiles gives a job a root file system other than its node's: a directory in the tree, an image, or a view of
// another node's files.
type rootFiles struct {
	j    *job
	view *hostfs.View // nil unless the root is another node's; guarded by j.mu

	overwrites uint64 // the view's count when the job got it; guarded by j.mu

	reopened chan struct{} // of a job whose view an earlier daemon has mounted; closed when view is set or gone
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
		rf.reopened = make(chan struct{})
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
		view, err := rf.openView(root, hostfs.Person{There: root.As, Here: spec.User,
			Users: way[idmap.User], Groups: way[idmap.Group]})
		if err != nil {
			return err
		}
		spec.Root, whose = &driver.Root{Dir: view.Dir, Users: way[idmap.User], Groups: way[idmap.Group]}, "those of node "+root.Node.String()
		if spec.Grafts, err = graftsOf(root.Kept, view); err != nil {
			return err
		}
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.rec.Local.Root = root; whose == "" {
		return nil
	}
	j.rec.Differs = fmt.Sprintf("the files of job %d are %s, except for /%s, which are node %v's", j.l.Job, whose, strings.Join(jobapi.Own, ", /"), j.m.cfg.Self)
	if j.rec.Local.Child {
		j.rec.Differs = fmt.Sprintf("the files of job %d are %s, including /tmp", j.l.Job, whose)
	} else if root.Layered() {
		j.rec.Differs = fmt.Sprintf("job %d runs the image %s", j.l.Job, jobstate.ImageDigest(root.Dir))
	}
	if root.Kept != nil {
		j.rec.Differs = fmt.Sprintf("job %d still uses the files of node %v over the network, and cannot finish without that node", j.l.Job, root.Node)
	}
	if unlike != "" {
		j.rec.Differs += fmt.Sprintf(": %q is not the same on both", unlike[:min(len(unlike), proto.MaxName)])
	}
	return nil
}

// sssdDirs hold the sockets and caches through which programs look up users. Only this node's work here.
var sssdDirs = []string{"/var/lib/sss/pipes", "/var/lib/sss/mc"}

// graftsOf returns what is mounted into the root of a job that keeps its first node's files. kept may be nil.
func graftsOf(kept *jobstate.Kept, view *hostfs.View) (grafts []shim.Graft, err error) {
	if kept == nil {
		return nil, nil
	}
	dir, err := filepath.EvalSymlinks(view.Dir) // the shim follows no link
	for _, area := range kept.Areas {
		grafts = append(grafts, shim.Graft{From: filepath.Join(dir, area), At: area})
	}
	for _, m := range kept.Mounts {
		grafts = append(grafts, shim.Graft{From: m.At, At: m.At})
	}
	for _, path := range sssdDirs {
		grafts = append(grafts, shim.Graft{From: path, At: path, Optional: true})
	}
	return grafts, err
}

// openView returns a view of another node's files, with which the job lives and ends.
func (rf *rootFiles) openView(root *jobstate.Root, p hostfs.Person) (view *hostfs.View, err error) {
	j := rf.j
	ctx, cancel := context.WithTimeout(context.Background(), proto.DialTimeout)
	defer cancel()
	var release func()
	if root.Kept == nil {
		view, release, err = j.m.cfg.Views.Get(ctx, root.Node, p)
	} else if view, release = rf.shareParentsView(root); view == nil {
		view, release, err = j.m.cfg.Views.GetStrict(ctx, root.Node, p, root.Kept.Boot)
	}
	if err != nil {
		return nil, err
	}
	j.mu.Lock()
	rf.view, rf.overwrites, j.rec.Local.View = view, view.Overwrites(), view.Dir
	j.mu.Unlock()
	go rf.watchView(view, release, root.Node)
	return view, nil
}

// shareParentsView returns the view of the moved job that has started this one with its own files, or nil. Through one
// mount, the two share pages, pipes and sockets as they would on their first node.
func (rf *rootFiles) shareParentsView(root *jobstate.Root) (view *hostfs.View, release func()) {
	parent := rf.j.m.parent(rf.j.l.Parent)
	if parent == nil {
		return nil, nil
	}
	if r := parent.record(); r.Spec.UID == rf.j.l.UID && r.Local.Root.FirstNode() == root.Node {
		return rf.j.m.cfg.Views.Again(r.Local.View)
	}
	return nil, nil
}

// watchView kills the job when its view of node n is lost, and releases the view in the end.
func (rf *rootFiles) watchView(view *hostfs.View, release func(), n ids.Node) {
	j := rf.j
	defer release()
	select {
	case <-view.Lost():
		rf.fail(n, errs.Line(view.Err()))
		<-j.left // the release of a strict view would let its errors reach the program
	case <-j.left:
	}
}

// fail ends a job that has lost the files of node n. The job fails even if its program ignores the errors and exits.
func (rf *rootFiles) fail(n ids.Node, how string) {
	why := rf.j.m.killed(fmt.Sprintf("it used the files of node %v, %s", n, how))
	rf.j.overrule(why)
	rf.j.kill(why)
}

// verifyRetry is the pause before the first node of a job that has exited is asked again.
const verifyRetry = 200 * time.Millisecond

// verify fails a job that has exited, if it has lost its view meanwhile. A job that has been moved away from its files
// succeeds only once their node has answered: a node that has died may have taken the job's results with it.
func (rf *rootFiles) verify(x *exitState) {
	j := rf.j
	if rf.reopened != nil {
		<-rf.reopened
	}
	view, root := rf.currentView(), j.record().Local.Root
	if view == nil || !x.exited || x.Status.Signal != 0 { // a job that its user has killed must not run again
		return
	}
	for root.Kept != nil && x.code == 0 && !closed(view.Lost()) && !closed(j.doomed) && view.Sync(context.Background()) != nil {
		time.Sleep(verifyRetry)
	}
	if closed(view.Lost()) {
		rf.fail(root.Node, errs.Line(view.Err()))
	} else if rf.mayHaveOverwritten() {
		rf.fail(root.Node, "and a shared mapping of one of them on this node has overwritten the changes of another node; keep such a file in /unum")
	}
}

// mayHaveOverwritten reports whether a mapping of the job's view has undone another node's changes since the job
// started. The jobs of one user share their view and its pages, so all of them count.
func (rf *rootFiles) mayHaveOverwritten() bool {
	rf.j.mu.Lock()
	defer rf.j.mu.Unlock()
	return rf.view.Overwrites() != rf.overwrites
}

// reopenView is openView for a job of an earlier daemon.
func (rf *rootFiles) reopenView() {
	j := rf.j
	r := j.record()
	view, release := j.m.cfg.Views.Again(r.Local.View)
	if view == nil {
		rf.fail(r.Local.Root.Node, "and lost them when the daemon ended")
		close(rf.reopened)
		return
	}
	j.mu.Lock()
	rf.view = view
	j.mu.Unlock()
	close(rf.reopened)
	rf.watchView(view, release, r.Local.Root.Node)
}

// treeRoot returns the driver's description of a root in the tree, else nil.
func treeRoot(r *jobstate.Root) *driver.Root {
	if r == nil || r.Dir == "" {
		return nil
	}
	return &driver.Root{Dir: r.Dir, Named: true, Fixed: r.Fixed, Layered: r.Layered()}
}

// supportsRemoteRoots reports whether jobs here can have other nodes' files.
func (m *Manager) supportsRemoteRoots() bool {
	return m.cfg.Views != nil && (m.cfg.Mount == "" || m.cfg.Mount+"/" == jobapi.Tree)
}

// mountsOf returns the mounts of a job with that root, or nil.
func mountsOf(l *proto.Launch, root *jobstate.Root, self ids.Node) *mounts.Set {
	if len(root.Mounts) == 0 {
		return nil
	}
	s := &mounts.Set{List: root.Mounts, Store: mounts.Store(proto.VolumeOwner(l))}
	if l.Replica != nil {
		s.Service, s.Node = l.Replica.Service, self
	}
	if proto.VolumeOwner(l) != 0 {
		s.Owner = l.As.Here
	} else if l.UID != 0 {
		s.RunsAs = l.As.Here
	}
	return s
}
