package agent

import (
	"cmp"
	"context"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

func (v movable) Live() driver.Live {
	task, _ := v.j.task.(driver.Live)
	return task
}

func (t jobTable) AdmitLive(l proto.Launch, r jobstate.Job, status string) (migrate.Arrival, context.Context, error) {
	if err := cmp.Or(t.m.checkDriver(l.Driver), t.m.become(&l, r.Home)); err != nil {
		return nil, nil, err
	}
	r.Local.As = l.As
	return t.Admit(l, r, status)
}

func (a arrival) StartIncoming(ctx context.Context, incoming []byte) (stop func(), err error) {
	j := a.j
	ctx, cancel := context.WithCancel(ctx)
	var renewing sync.WaitGroup
	stop = func() {
		cancel()
		renewing.Wait()
	}
	if err := a.Lease(); err != nil {
		return stop, err
	}
	if n := j.record().Local.Net; n != nil { // its address was the source's
		j.l.Net = &jobstate.Network{Mode: n.Mode}
		j.network.setSpec(j.l.Net)
	}
	j.network.isolate()
	set, err := j.task.Create()
	if err != nil {
		return stop, errs.Wrap(err, "start the shim", "")
	}
	j.supervisor.connect(set)
	if err := j.network.connect(nil); err != nil {
		return stop, errs.E(errs.NotSupported, "", "", "%v", err)
	}
	if err := j.supervisor.save(); err != nil {
		return stop, errs.Wrap(err, "save the job's metadata", "")
	}
	spec := specOf(&j.l)
	spec.Incoming, spec.Lease = incoming, j.lease.until()
	renewing.Go(func() { j.lease.followSession(ctx, spec.Lease) })
	if _, err := j.task.Start(spec); err != nil {
		return stop, errs.E(errs.NotSupported, "", "", "%v", err)
	}
	return stop, nil
}

// Machine returns a virtual machine on this node, for its owner or root.
func (m *Manager) Machine(id ids.Job, uid uint32) (driver.Machine, error) {
	j, err := m.running(id, uid)
	if err != nil {
		return nil, err
	}
	task, ok := j.task.(driver.Machine)
	if !ok {
		return nil, errs.E(errs.NotSupported, "", "", "job %d is not a virtual machine", id)
	}
	return task, nil
}
