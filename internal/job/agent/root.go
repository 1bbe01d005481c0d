package agent

import (
	"context"
	"fmt"
	"runtime"
	"strings"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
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
	if j.rec.Local.Child {
		j.rec.Differs = fmt.Sprintf("the files of job %d are %s, including /tmp", j.l.Job, whose)
	} else if root.Layered() {
		j.rec.Differs = fmt.Sprintf("job %d runs the image %s", j.l.Job, jobstate.ImageDigest(root.Dir))
	}
	if unlike != "" {
		j.rec.Differs += fmt.Sprintf(": %q is not the same on both", unlike[:min(len(unlike), proto.MaxName)])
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
