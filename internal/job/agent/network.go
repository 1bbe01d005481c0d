package agent

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/ipam"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/proto"
)

// releaseLimit bounds the release of a job's address. After a failure, the next job that needs it takes it over.
const releaseLimit = 2 * time.Second

var errNoAddresses = errs.E(errs.NotSupported, "", "", "this node assigns no addresses to jobs")

// jobNetwork is a job's own network, and its claim on an address of the LAN.
type jobNetwork struct {
	j        *job
	net      atomic.Pointer[jobnet.Network]
	provider atomic.Pointer[job] // whose network it shares instead
}

// current returns nil if the job has no network of its own, or none yet.
func (jn *jobNetwork) current() *jobnet.Network { return jn.net.Load() }

// isolate precedes the creation of the job's task. If the driver cannot comply, create fails.
func (jn *jobNetwork) isolate() {
	spec := jn.j.record().Local.Net
	if task, ok := jn.j.task.(driver.Networked); ok && spec.Shared() {
		task.JoinNetwork(jn.enterProvider)
	} else if ok && spec != nil {
		task.OwnNetwork()
	}
}

// connect connects a job that is about to start. If it fails, it kills the task and returns a *driver.StartError.
func (jn *jobNetwork) connect(spec *driver.Spec) error {
	j := jn.j
	if j.l.Net == nil {
		return nil
	} else if j.l.Net.Shared() {
		return jn.confirmShared(spec)
	}
	err := jn.claimAddress()
	lacks := err == nil || errs.Has(err, errs.NotFound) || j.l.Incarnation > 1 // another node may do better
	if err == nil {
		err = jn.create()
	}
	if err == nil {
		err = jn.current().Raise()
	}
	if err == nil {
		err = jn.open()
	}
	if err == nil {
		return nil
	}
	j.task.Kill()
	return &driver.StartError{Code: jobapi.CodeFailed, Lacks: lacks, Text: fmt.Sprintf("no network for the job on node %v: %s", j.m.cfg.Self, errs.Line(err))}
}

func (jn *jobNetwork) claimAddress() error {
	j := jn.j
	if !j.l.Net.OnLAN() {
		return nil
	} else if j.m.cfg.Addresses == nil {
		return errNoAddresses
	}
	ctx, cancel := j.m.patiently(context.Background(), driver.StartTimeout)
	defer cancel()
	ctx, stop := j.alive(ctx)
	defer stop()
	c, err := j.m.cfg.Addresses.Claim(ctx, ipam.Holder{Job: j.l.Job}, j.l.Net.Address)
	if err == nil {
		jn.setSpec(&jobstate.Network{Mode: jobstate.LANNetwork, Address: c.Prefix.Addr().String(), Claim: c.Revision})
	}
	return err
}

func (jn *jobNetwork) setSpec(spec *jobstate.Network) {
	j := jn.j
	j.mu.Lock()
	defer j.mu.Unlock()
	j.rec.Local.Net = spec
}

// create gives the job's new task the network of its record, if that has one.
func (jn *jobNetwork) create() error {
	j := jn.j
	spec := j.record().Local.Net
	if spec == nil {
		return nil
	}
	if _, ok := j.task.(driver.Networked); !ok {
		return errs.E(errs.NotSupported, "", "", "the driver %q does not support job networks", j.l.Driver)
	}
	n, err := j.m.networks.Create(j.l.Job, j.task.PID(), *spec)
	if err == nil {
		jn.net.Store(n)
		jn.setSpec(n.Spec())
	}
	return err
}

// recover takes over the network of an earlier daemon's job. Handover.Recover opens it.
func (jn *jobNetwork) recover() {
	j := jn.j
	spec := j.record().Local.Net
	if spec == nil || j.task.PID() == 0 {
		return
	} else if spec.Shared() {
		jn.recoverShared()
		return
	}
	n, err := j.m.networks.Recover(j.l.Job, j.task.PID(), *spec)
	if jn.net.Store(n); err != nil { // nobody could reach it
		j.kill(j.m.killed(errs.Line(err)))
	}
}

// open lets the job use its address. If it can restart elsewhere, that ends with its lease.
func (jn *jobNetwork) open() (err error) {
	n := jn.current()
	if jn.j.restart != never {
		err = n.Renew(max(jn.j.lease.until(), 1)) // a recovered job has no lease until the cluster state confirms it
	}
	return cmp.Or(err, n.Open())
}

// disconnect removes the network of a job that has ended, before anybody learns of the end. Its warning replaces any
// other.
func (jn *jobNetwork) disconnect(x *exitState) {
	j := jn.j
	n := jn.current()
	// Jobs that share the network must lose it at once: the program may have been their VPN.
	if n != nil && x.exited && !closed(j.doomed) && !j.m.stopping() && jn.sharer() == nil && n.Linger(j.m.late) {
		x.warning = "the job's network was removed before its peers had received all that it had sent"
	}
	if n.Remove(); j.restart == never {
		jn.releaseAddress()
	}
}

// release closes or removes the network when the manager releases the job, however far that has come.
func (jn *jobNetwork) release() {
	j := jn.j
	n := jn.current()
	if !closed(j.task.Done()) && !closed(j.over) { // it runs on for the next daemon
		n.Close()
		return
	}
	n.Remove()
	if j.restart == never || jn.endRecorded() {
		jn.releaseAddress()
	}
}

// endRecorded reports whether the cluster state agrees that a restartable LAN job will not run again.
func (jn *jobNetwork) endRecorded() bool {
	j := jn.j
	r := j.record()
	if !r.Local.Net.OnLAN() || r.State != jobstate.Exited && r.State != jobstate.Killed || !j.here() {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), releaseLimit)
	defer cancel()
	return r.Local.Net.Claim != 0 && j.m.cfg.Registry.Commit(ctx, r) == nil
}

// releaseAddress frees the address of a job that has ended, unless it may continue on another node.
func (jn *jobNetwork) releaseAddress() {
	j := jn.j
	spec := j.record().Local.Net
	if !spec.OnLAN() || spec.Claim == 0 || !j.here() || j.unsettled.Load() || j.move.Busy() {
		return
	}
	jn.setSpec(&jobstate.Network{Mode: spec.Mode, Address: spec.Address})
	ctx, cancel := context.WithTimeout(context.Background(), releaseLimit)
	defer cancel()
	if err := j.m.cfg.Addresses.Release(ctx, spec.Address, spec.Claim); err != nil {
		j.m.cfg.Log.Info("cannot release a job's address yet", "job", j.l.Job, "addr", spec.Address, "err", err)
	}
}

// Networks returns the node's side of its jobs' networks.
func (m *Manager) Networks() *jobnet.Host { return m.networks }

// DialJob is jobnet.Network.DialFor for a job on this node.
func (m *Manager) DialJob(ctx context.Context, id ids.Job, call jobnet.Call) (net.Conn, error) {
	n, err := m.networkOf(id)
	if err != nil {
		return nil, err
	}
	return n.DialFor(ctx, call)
}

// JobListening is jobnet.Network.Listening for a job on this node.
func (m *Manager) JobListening(id ids.Job) (map[uint16]bool, error) {
	n, err := m.networkOf(id)
	if err != nil {
		return nil, err
	}
	return n.Listening()
}

// JobFlows is jobnet.Network.Flows for a job on this node. A job in the node's network has none.
func (m *Manager) JobFlows(id ids.Job) (map[[2]uint32]jobnet.Flow, error) {
	n, err := m.networkOf(id)
	if n == nil {
		return nil, err
	}
	return n.Flows()
}

// networkOf returns nil for a job in the node's network.
func (m *Manager) networkOf(id ids.Job) (*jobnet.Network, error) {
	j, err := m.running(id, 0)
	if err != nil {
		return nil, err
	}
	n := j.network.current()
	if n == nil && j.record().Local.Net != nil {
		return nil, errs.E(errs.Unavailable, "", "", "job %d has no network yet", id)
	}
	return n, nil
}

// MayHave reports whether this node has a job, or cannot tell yet.
func (m *Manager) MayHave(id ids.Job) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.base == nil || m.jobs[id] != nil
}

// networkFits returns why this node cannot connect a job, or nil.
func (m *Manager) networkFits(l *proto.Launch) *proto.Ending {
	if l.Net.OnLAN() && m.cfg.Addresses != nil {
		if err := m.cfg.Addresses.Fits(ipam.Holder{Job: l.Job}, l.Net.Address); errs.Has(err, errs.NotFound) {
			return &proto.Ending{Code: jobapi.CodeFailed, Text: errs.Line(err), Lacks: true}
		}
	}
	return nil
}
