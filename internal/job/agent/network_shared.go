package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/job/proto"
)

// A replica with a jobstate.SharedNetwork runs in the namespace of another service's replica, its provider, which is
// usually a VPN client. Its shim is born in that namespace, so it never has another network. It counts as lost when the
// provider ends, and its service then starts it beside the next one.

// awaitProvider waits until the provider's program runs. It returns false like job.awaitCondition, and ends the job if
// this node has no provider.
func (jn *jobNetwork) awaitProvider(ctx context.Context) bool {
	j := jn.j
	return !j.l.Net.Shared() || j.awaitCondition(ctx, func(context.Context) bool {
		own := j.l.Replica
		p := j.m.findReplica(func(p *job) bool {
			r := p.record().Local
			// The service has seen only an older job meet the dependency's condition.
			return own != nil && r.Replica.Service == j.l.Net.Provider && r.Replica.Owner == own.Owner && p.from <= j.from &&
				r.Net != nil && !r.Net.Shared() && !closed(p.doomed) && !closed(p.over)
		})
		if jn.provider.Store(p); p == nil {
			j.kill(jn.providerEnded())
		}
		return p != nil && p.hasStarted()
	})
}

// findReplica returns an unfinished replica that matches, or nil.
func (m *Manager) findReplica(match func(*job) bool) *job {
	all := m.unfinished(true)
	if i := slices.IndexFunc(all, match); i >= 0 {
		return all[i]
	}
	return nil
}

func (jn *jobNetwork) providerEnded() *proto.Ending {
	return proto.Killed(fmt.Sprintf("the replica of %s, whose network it shares, has ended", jn.j.record().Local.Net.Provider))
}

// providerNetwork returns nil if the job has no provider.
func (jn *jobNetwork) providerNetwork() *jobnet.Network {
	if p := jn.provider.Load(); p != nil {
		return p.network.current()
	}
	return nil
}

// enterProvider calls start in the provider's namespace.
func (jn *jobNetwork) enterProvider(start func() error) error {
	if n := jn.providerNetwork(); n != nil {
		return n.Enter(start)
	}
	return errNoProvider
}

var errNoProvider = errs.E(errs.Unavailable, "", "", "the replica whose network it shares has ended")

// confirmShared is connect for a shared network. It does not rely on the driver to have joined that.
func (jn *jobNetwork) confirmShared(spec *driver.Spec) error {
	if !jn.providerNetwork().Contains(jn.j.task.PID()) {
		jn.j.kill(jn.providerEnded())
		return errNoProvider
	}
	spec.Provider = jn.provider.Load().task
	return nil
}

// recoverShared finds the provider of an earlier daemon's job. Without one, the namespace still has its link to the
// node, but no VPN, so the job gets no grace period.
func (jn *jobNetwork) recoverShared() {
	j := jn.j
	p := j.m.findReplica(func(p *job) bool { return p.network.current().Contains(j.task.PID()) })
	if jn.provider.Store(p); p == nil {
		j.kill(jn.providerEnded())
	}
}

// followProvider terminates the job when its provider ends.
func (jn *jobNetwork) followProvider() {
	j, p := jn.j, jn.provider.Load()
	if p == nil {
		return
	}
	go func() {
		select {
		case <-p.task.Done():
		case <-p.over:
		case <-j.left:
			return
		}
		j.terminateWithin(jn.providerEnded(), j.record().Local.Net.Grace)
	}()
}

// sharer returns one of the unfinished jobs that run in this job's network, or nil.
func (jn *jobNetwork) sharer() *job {
	return jn.j.m.findReplica(func(other *job) bool { return other.network.provider.Load() == jn.j && !closed(other.over) })
}

// awaitSharers waits until no other job runs in this job's network. A VPN client that stops may remove its firewall.
func (jn *jobNetwork) awaitSharers(ctx context.Context) {
	for other := jn.sharer(); other != nil && ctx.Err() == nil; other = jn.sharer() {
		select {
		case <-other.task.Done():
		case <-other.over:
		case <-ctx.Done():
		}
	}
}
