package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/sys/tuning"
	"github.com/unum-os/unum/internal/volume/offlineapi"
)

// part is something that runs until its context ends.
type part struct {
	name string
	run  func(ctx context.Context) error
}

// parts lists what runs on this node, in the order of starting.
func (n *Node) parts() []part {
	ps := []part{{"clock", n.followClock}, {"suspend watch", clock.Watch}, {"memory", tuning.TrimMemory}, {"ballast", n.ballast.Run}, {"metrics", n.metrics.Run}, {"rpc", n.ep.Run}}
	if n.replicas.Host() != nil {
		ps = append(ps, part{"clones", n.guard.Run}, part{partGroups, n.replicas.Host().Run}, part{"gossip", n.gossip.Run}, part{"loads", n.tracker.Exchange().Run}, part{"clocks", n.clocks.Run},
			part{"finalize", n.finalizer.Run})
	}
	ps = append(ps, part{"addresses", n.addrs.Run}, part{"unknown peers", n.gate.Identify}, part{"leave", n.leaver.RunRecord})
	if n.file.Role != state.RoleWitness {
		ps = append(ps, part{"cluster time", n.followClusterTime})
	}
	if n.file.Role == state.RoleClient {
		ps = append(ps, n.client.parts()...)
	}
	if n.file.Role == state.RoleWitness {
		ps = append(ps, part{"shutdown", n.shutdown.Run})
	} else {
		ps = append(ps, part{"diskcache", n.cache.Run})
	}
	if n.file.Role != state.RoleStore {
		ps = append(ps, part{"discovery", n.findCluster}, part{"follow", n.tracker.Follow}, part{"reconciler", n.reconciler.Run}, part{"control", n.runControl})
		if n.file.Role == state.RoleClient {
			ps = append(ps, part{"notices", n.terminals.Run})
		}
		return ps
	}
	s, f, m, j := &n.store, &n.fs, &n.mount, &n.job
	ps = append(ps, part{"conversion", n.finalizer.RunConversion})
	return append(ps, n.onceSupported(slices.Concat([]part{
		{"inherited sockets", n.sockets.Run}, {"events", n.events.recorder.Run},
		{"disks", s.runDisks}, {"blocks", s.blocks.Run}, {"block hints", s.refs.Run}, {"fences", n.replicas.RunFences}, {"restarts", j.restarts.Run}, {"fileserver", s.servers.Run}, {"lostfound", s.lostChanges.Run}, {"shutdown", n.shutdown.Run},
		{"fileclient", f.tree.Run}, {"final flush", n.leaver.RunFlush}, {"compaction", s.tidier.Run}, {"fsck", f.checker.Run},
		{"transactions", s.tx.Run}, {"discovery", n.findCluster}, {"reconciler", n.reconciler.Run}, {"refused peers", n.gate.RunSummaries},
		{"jobs", j.registry.Outbox.Run}, {"load", j.runMeter}, {"idmap", f.people.Run}, {"sites", s.links.Run}, {"remote volumes", f.remote.Run},
		{"control", n.runControl}, {"copies", m.sessions.Run}, {"mount", m.run}, {"sockets", m.sockets.Run}, {"watch", m.watch.Run}, {"mirrors' names", f.followMirrors}, {"views", m.views.Run},
	}, partsAt(beforeJobs, n.features), []part{
		{"manager", j.manager.Run}, {"restarter", j.restarter.Run}, {"outages", j.judge.Run}, {"drainer", j.drainer.Run}, {"balancer", j.balancer.Run},
		{"lend", j.lending.Run}, {"borrowing jobs", j.yieldToOwner}, {"sleep", j.inhibitSleep}, {"runner", j.runner.Run}, {"queue", j.queue.Run}, {"relay", j.relay.Run},
	}, partsAt(afterJobs, n.features), []part{{"notices", n.terminals.Run}}, partsAt(last, n.features)))...)
}

// Run starts the parts in order, and stops them in reverse when ctx ends or one of them fails. It returns
// ErrLeft if the node has left the cluster.
func (n *Node) Run(ctx context.Context) error {
	syscall.Umask(0) // the kernel has applied the caller's mask already
	tuning.RaisePriority(n.cfg.Log)
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	n.end = stop
	if err := n.sockets.Inherit(n.cfg.Socket); err != nil { // not in Open, so that a start that fails there resets nothing
		n.cfg.Log.Warn("the previous daemon's connections are lost", "err", err)
	}
	if err := n.run(ctx, stop, n.parts()); err != nil {
		return err
	}
	if left, _ := n.leaver.Outcome(); left {
		return ErrLeft
	}
	return nil
}

// run runs the parts until ctx ends, which the end of one brings about by stop.
func (n *Node) run(ctx context.Context, stop context.CancelCauseFunc, parts []part) error {
	n.catalog.Refresh()
	type running struct {
		cancel context.CancelFunc
		done   chan struct{}
	}
	var started []running
	var errMu sync.Mutex
	var failed error
	for _, p := range parts {
		pctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		r := running{cancel, make(chan struct{})}
		started = append(started, r)
		go func() {
			defer close(r.done)
			err := p.run(pctx)
			if pctx.Err() != nil {
				return
			}
			if err == nil {
				err = errs.E(errs.Unavailable, "", "", "stopped unexpectedly")
			}
			if p.name == partGroups {
				err = n.cfg.dir().Damaged(datadir.DirGroups, err)
			}
			errMu.Lock()
			failed = errors.Join(failed, errs.Wrap(err, p.name, ""))
			errMu.Unlock()
			stop(err)
		}()
	}
	n.cfg.Log.Info("node started", "addr", n.file.Addr(), "mount", n.cfg.Mount)
	<-ctx.Done()
	n.shutdown.Begin()
	for _, r := range slices.Backward(started) {
		r.cancel()
		<-r.done
	}
	err := n.closeData()
	errMu.Lock()
	defer errMu.Unlock()
	left, leaveErr := n.leaver.Outcome()
	if err = errors.Join(failed, leaveErr, err); err == nil && left {
		if err = offlineapi.SaveUnsent(n.cfg.dir()); err == nil {
			err = n.cfg.dir().Forget()
		}
	}
	return errors.Join(err, n.lock.Close())
}

const partGroups = "groups"

// closeData lets go of the databases and the blocks, when no part runs.
func (n *Node) closeData() (err error) {
	if n.replicas.Host() != nil {
		err = n.replicas.Host().Close()
	}
	if n.store.segments != nil {
		err = errors.Join(err, n.store.claims.Close(), n.store.segments.Close(), n.mount.exports.Close())
	}
	return err
}

// close lets go of the disk, when no part runs.
func (n *Node) close() error { return errors.Join(n.closeData(), n.lock.Close()) }
