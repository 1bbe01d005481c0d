package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// A job's policies do not depend on its driver.
//
//	job           supervisor   lease          restart
//	attached      attachment   homeLease      never
//	detached      detachment   noLease        never
//	restartable   detachment   sessionLease   onLoss

// choosePolicies sets the job's policies from its specification.
func (j *job) choosePolicies() {
	switch spec := &j.rec.Spec; {
	case !spec.Detached:
		j.supervisor, j.lease.leasePolicy = newAttachment(j), homeLease{j: j}
	case !spec.Restart:
		j.supervisor, j.lease.leasePolicy = &detachment{j: j}, noLease{}
	default:
		j.supervisor, j.lease.leasePolicy, j.restart = &detachment{j: j}, sessionLease{j: j}, onLoss
	}
}

// patience returns how long the job waits for an outage to pass.
func (j *job) patience() time.Duration { return j.l.Patience.Or(j.m.cfg.Patience()) }

// supervisor connects a job to its user, and preserves it for the next daemon.
type supervisor interface {
	// launch starts the job for the home at the other end of t, and returns when that conversation is over. The
	// job continues on its own goroutine, until it or base ends, and then calls leave.
	launch(ctx, base context.Context, t *proto.Conn, leave func())
	// supervise watches a program that is already running, until it or base ends.
	supervise(base context.Context)
	// connect hands over the streams of the job's task, and disconnect closes them.
	connect(*ringbuf.Set)
	disconnect()
	// note returns what the job's task keeps for the next daemon, and save writes what the disk keeps.
	note() []byte
	save() error
}

// leasePolicy says why a job may live. The job's task enforces the lease, so it holds even if the daemon hangs.
// A lease is given by its end; 0 means that there is none.
type leasePolicy interface {
	// first returns the lease of a job that is submitted or reattached now.
	first(now clock.Instant) clock.Instant
	// within returns the lease of a job that the cluster state records on this node during a session with the
	// shared file system.
	within(session clock.Instant) clock.Instant
	// arriving returns the lease of a job that migrates to this node, or why it cannot have one.
	arriving() (clock.Instant, error)
	// resumed returns the lease of a restored job that is about to run.
	resumed(lease clock.Instant) clock.Instant
	// renew keeps renewing the lease until ctx ends or done is closed, if that is this node's task.
	renew(ctx context.Context, done <-chan struct{})
	// expired explains the death of a task that has not reported an exit; "" if the lease has not expired. j.mu is held.
	expired() string
}

// noLease lets a job live as long as its machine.
type noLease struct{}

func (noLease) first(clock.Instant) clock.Instant      { return 0 }
func (noLease) within(clock.Instant) clock.Instant     { return 0 }
func (noLease) arriving() (clock.Instant, error)       { return 0, nil }
func (noLease) resumed(clock.Instant) clock.Instant    { return 0 }
func (noLease) renew(context.Context, <-chan struct{}) {}
func (noLease) expired() string                        { return "" }

// homeLease lets a job live while its home answers. The answers renew it (attachment.obey).
type homeLease struct {
	noLease
	j *job
}

// arrivalLease is the first lease of an attached job that has moved here. If the source dies just then, the
// home needs time to notice.
const arrivalLease = 2 * proto.LeaseTerm

func (h homeLease) first(now clock.Instant) clock.Instant { return now.Add(h.j.lease.term()) }
func (h homeLease) resumed(clock.Instant) clock.Instant {
	return clock.Now().Add(max(arrivalLease, h.j.lease.term()))
}
func (h homeLease) expired() string {
	if clock.Now() < h.j.lease.end {
		return ""
	}
	return fmt.Sprintf("its home node was unresponsive for %v", h.j.lease.term())
}

// restartPolicy says whether a job runs again. The node only reports an incarnation as lost; the cluster state
// creates the next.
type restartPolicy uint8

const (
	never  restartPolicy = iota
	onLoss               // after its node has failed or has killed it, but not after an exit or a timeout
)

// outcome returns what is reported for a job's end.
func (p restartPolicy) outcome(e *proto.Ending) *proto.Ending {
	if p == onLoss && e.State == jobstate.Killed && e.Code == 0 {
		return &proto.Ending{State: jobstate.Lost, Text: e.Text}
	}
	return e
}

// unflushed replaces the end e of a job whose writes may be lost.
func (p restartPolicy) unflushed(e *proto.Ending, node ids.Node, err error) *proto.Ending {
	text := fmt.Sprintf("the command ended with code %d on node %v, but what it wrote may be lost: %v", e.Code, node, err)
	if p == onLoss && (e.State == jobstate.Exited || p.outcome(e).State == jobstate.Lost) {
		return &proto.Ending{State: jobstate.Lost, Text: text}
	}
	return &proto.Ending{State: jobstate.Exited, Code: jobapi.CodeFailed, Text: text}
}

// evictable reports whether other nodes may give the job up while this node is cut off, so that it must die here.
func (j *job) evictable() bool { return j.home != j.m.cfg.Self || j.restart != never }
