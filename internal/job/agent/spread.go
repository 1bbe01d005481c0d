package agent

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A child of a job with spread programs (package spread) is one of that job's parts while it runs on another node.

// maxRemoteChildren bounds those of one job. Each holds one of its user's connections to the control socket, and some must
// remain for unum ps and unum kill.
const maxRemoteChildren = 384

// The texts of jobstate.Local.Immobile.
const (
	immobileSpreader = "it spreads programs, which see the files of its node"
	immobileChild    = "it is the child of a job that spreads programs"
)

// immobility returns jobstate.Local.Immobile for a job.
func immobility(l *proto.Launch) string {
	switch p := &l.Program; {
	case p.Child != nil:
		return immobileChild
	case len(p.Spread) > 0:
		return immobileSpreader
	case len(p.Pipes) > 0:
		return immobilePipes
	}
	return ""
}

// childVariables returns Unum's own variables for a child: those that it would have on its parent's node, and no more.
func (j *job) childVariables() (env [][]byte) {
	p := &j.l.Program
	for _, v := range [][2]string{{"UNUM_JOB", p.Getenv("UNUM_JOB")}, {"UNUM_NODE", j.m.cfg.Self.String()}, {"UNUM_SOCKET", j.m.cfg.Socket}} {
		if p.Getenv(v[0]) != "" {
			env = append(env, []byte(v[0]+"="+v[1]))
		}
	}
	return env
}

// afterFiles returns a connection with a job's input. A child gets each piece only when it sees the changes that were made
// to its parent's files before that was sent, because a parent may write a file and then pass its name.
func (j *job) afterFiles(ctx context.Context, conn net.Conn) net.Conn {
	if !j.record().Local.Child {
		return conn
	}
	return refreshingConn{conn, ctx, j}
}

type refreshingConn struct {
	net.Conn
	ctx context.Context
	j   *job
}

func (c refreshingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && !c.j.refreshFiles(c.ctx) {
		return 0, c.ctx.Err()
	}
	return n, err
}

// endInput calls end, which ends a job's input. For a child, that is a piece like those of afterFiles.
func (j *job) endInput(end func()) {
	if !j.record().Local.Child {
		end()
		return
	}
	go func() { // the messages that renew the lease must not wait
		j.refreshFiles(context.Background())
		end()
	}()
}

// refreshRetry is the pause before the node of a child's files is asked again.
const refreshRetry = 100 * time.Millisecond

// refreshFiles waits until a child sees all earlier changes to its parent's files, or has ended. It reports false if ctx ends first.
func (j *job) refreshFiles(ctx context.Context) bool {
	if j.root.reopened != nil {
		<-j.root.reopened
	}
	for view := j.root.currentView(); view != nil && !closed(j.task.Done()) && !closed(j.left) && view.Sync(ctx) != nil; {
		if !clock.Sleep(ctx, refreshRetry) {
			return false
		}
	}
	return true
}

// awaitClosedFiles lets the caller of a job with another node's files execute or lock them as soon as it learns of the job's end.
func (j *job) awaitClosedFiles(x *exitState) {
	view := j.root.currentView()
	if view == nil || x.Draining == nil { // only then does the sandbox still exist
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), proto.KillTimeout)
	defer cancel()
	view.AwaitClosed(ctx, procinfo.Namespace(x.sandbox(), "pid"))
}

func (l localJobs) CountChild(parent ids.Job, c jobstate.SpreadCount) {
	if j := l.m.parent(parent); j != nil {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.rec.Local.Spread = jobstate.CountInvocation(j.rec.Local.Spread, c)
	}
}

func (l localJobs) PlaceChild(r proto.PartRequest, cheapest func(jobstate.Demand) ids.Node) (proto.ChildPlace, jobstate.StayReason) {
	j := l.m.parent(r.Parent)
	if j == nil || j.record().Spec.UID != r.UID || !j.record().Local.Spreads {
		return proto.ChildPlace{}, jobstate.StayRefused
	}
	p := &part{of: j, id: r.Job, node: r.Node, caller: r.Caller, child: true}
	if r.Node != 0 { // it runs already
		j.steps.mu.Lock()
		defer j.steps.mu.Unlock()
		j.steps.parts = append(j.steps.parts, p)
		return proto.ChildPlace{Part: p, Node: p.node}, 0
	}
	if stay := j.holdsChildren(r.Caller); stay != 0 {
		return proto.ChildPlace{}, stay
	}
	if j.queued {
		return j.steps.addChildInAllocation(p)
	}
	wants := jobstate.Demand{Child: true}
	if w := j.record().Local.Wants; w != nil {
		wants.NotOn, wants.Labels = w.NotOn, w.Labels
	}
	switch p.node = cheapest(wants); p.node {
	case 0:
		return proto.ChildPlace{}, jobstate.StayRefused
	case l.m.cfg.Self:
		return proto.ChildPlace{}, jobstate.StayCheapest
	}
	j.steps.mu.Lock()
	defer j.steps.mu.Unlock()
	return j.steps.addChild(proto.ChildPlace{Part: p, Node: p.node}, p)
}

// holdsChildren returns why a job's children could not have the same on another node, or 0.
func (j *job) holdsChildren(caller int) jobstate.StayReason {
	r := j.record()
	j.mu.Lock()
	task := j.orders.lastTask()
	j.mu.Unlock()
	switch local := &r.Local; {
	case local.Root != nil && local.Root.Node != j.m.cfg.Self, local.InTransaction, local.Visitor, !j.m.supportsRemoteRoots(),
		r.Person().Here.UID == 0 && hasOwnMounts(caller):
		return jobstate.StayOwnFiles
	case local.HasSecrets, local.Net != nil, !j.queued && local.Limits != jobstate.Limits{}, task != nil && len(task.Each.Resources) > 0:
		return jobstate.StayOwnResources
	}
	return 0
}

// hasOwnMounts reports whether a process has mounted something in its job, which the node's files as others see them lack.
func hasOwnMounts(pid int) bool {
	theirs, err := procinfo.Mounts(fmt.Sprintf("/proc/%d/mountinfo", pid))
	nodes, _ := procinfo.Mounts(procinfo.OwnMounts)
	list := func(mounts []*procinfo.Mount) map[string]bool {
		set := map[string]bool{}
		for _, m := range mounts {
			if m.FSType != "proc" { // each job has its own
				set[fmt.Sprint(m.Major, ":", m.Minor, m.Root, " ", m.Mountpoint)] = true
			}
		}
		return set
	}
	own, shared := list(theirs), list(nodes)
	maps.DeleteFunc(own, func(m string, _ bool) bool { return shared[m] })
	return err != nil || len(own) > 0
}

// addChild adds a child that has a node, if the job may have another. t.mu is held.
func (t *stepTable) addChild(place proto.ChildPlace, p *part) (proto.ChildPlace, jobstate.StayReason) {
	if len(t.parts) >= maxRemoteChildren {
		return proto.ChildPlace{}, jobstate.StayTooMany
	}
	t.parts = append(t.parts, p)
	return place, 0
}

// addChildInAllocation gives the child of a queued job one of the job's CPUs on another node, with a like share of the
// memory there. The job has paid for those CPUs, so prices do not matter.
func (t *stepTable) addChildInAllocation(p *part) (proto.ChildPlace, jobstate.StayReason) {
	j := t.j
	j.mu.Lock()
	task := j.orders.lastTask()
	j.mu.Unlock()
	if task == nil {
		return proto.ChildPlace{}, jobstate.StayAllocationFull
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	place, most := proto.ChildPlace{Part: p, Allocation: j.l.Job}, int64(0)
	for _, n := range slices.DeleteFunc(slices.Clone(task.Nodes), func(n ids.Node) bool { return n == j.m.cfg.Self }) {
		has := task.On(n)
		slots := int64((has.CPUs + queuestate.CPU - 1) / queuestate.CPU)
		free := slots
		for _, other := range t.parts {
			if other.node == n && !other.ended && other.child {
				free--
			} else if other.node == n && !other.ended { // a step may use all of the node's share
				free = 0
			}
		}
		if free > most {
			most, place.Node, place.Limits = free, n, jobstate.Limits{MilliCPUs: int64(has.CPUs) / slots, Memory: has.Memory / slots}
		}
	}
	if p.node = place.Node; p.node == 0 {
		return proto.ChildPlace{}, jobstate.StayAllocationFull
	}
	return t.addChild(place, p)
}
