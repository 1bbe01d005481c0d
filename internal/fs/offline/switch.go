package offline

import (
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// switchLimit is for how long programs are held back so that a volume can switch without requests in progress.
const switchLimit = time.Second

// Reasons for a disconnection.
const (
	sessionLost = "the session was lost"
	linkDown    = "the cluster is unreachable"
	linkWeak    = "the link is weak"
)

// errBusy says that programs kept a volume from connecting this time.
var errBusy = errs.E(errs.Busy, "", "", "programs are changing files faster than they can be sent")

// disconnect makes the local copy serve the volume. It ends the session, so that no change arrives there late.
func (v *volume) disconnect(why string) {
	v.switching.Lock()
	defer v.switching.Unlock()
	if v.connected.current() == nil || why == linkWeak && v.locks.inUse() {
		return
	}
	v.confirmFlushed()
	v.local.Disconnect()
	v.failWriters(func(h *handle) bool { return v.inherited.Load() || errs.Has(v.local.View.Check(h.id), errs.IO) })
	v.connected.end()
	v.markDisconnected(true)
	if err := v.local.Sync(); err != nil { // the client is about to give up its copy of the tentative changes
		v.log.Error("cannot save the offline cache", "err", err)
	}
	v.mu.Lock()
	v.coherent, v.problem = false, nil
	v.mu.Unlock()
	v.log.Info("working from the offline cache", "why", why)
	v.t.below.Abandon(v.id, why)
	v.releaseBelow()
	go v.invalidateOpen() // the caller may be a request that has locked a page
}

// confirmFlushed confirms the tentative changes if the client has flushed them all.
func (v *volume) confirmFlushed() {
	if !v.t.below.Started(v.id) || !v.t.below.Flushed(v.id) {
		return
	}
	if now := v.local.Follower.BeginFlush(); v.t.below.Flushed(v.id) {
		v.local.Follower.Confirm(now)
	}
}

// withdraw disconnects a volume that is still reachable, after flushing it if that is quick.
func (v *volume) withdraw(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, switchLimit)
	defer cancel()
	if v.gate.close(ctx) {
		v.flushWithin(ctx)
	}
	if v.lossless() {
		v.disconnect(linkWeak)
	}
}

// lossless reports whether the local copy could take over all writers. A working link is not given up otherwise.
func (v *volume) lossless() bool {
	return !v.inherited.Load() && v.local.Follower.Whole() && !slices.ContainsFunc(v.handles.all(), func(h *handle) bool { return h.writes() && !v.local.View.Cached(h.id) })
}

// invalidateOpen makes the kernel drop the pages of all open files.
func (v *volume) invalidateOpen() {
	for _, h := range v.handles.all() {
		v.invalidate(h.id, true)
	}
}

func (v *volume) isCoherent() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.coherent
}

// blocked reports whether the last pass has failed although the cluster answers.
func (v *volume) blocked() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.problem != nil
}

// flushWithin flushes the tentative changes. A flush that has begun cannot be stopped, so it may outlast the call.
func (v *volume) flushWithin(ctx context.Context) {
	if v.local.Clean() {
		return
	}
	done := make(chan error, 1)
	go func() { done <- v.local.Follower.Flush(ctx) }()
	select {
	case <-done: // after a failure the changes are still tentative
	case <-ctx.Done():
	}
}

// releaseBelow closes the client's handles, which releases their locks too.
func (v *volume) releaseBelow() {
	for _, h := range v.handles.all() {
		h.closeBelow(v.t.below)
	}
}

// writeBackMappings brings the changes to mappings into the local copy.
func (v *volume) writeBackMappings(ctx context.Context) {
	for _, h := range v.handles.all() {
		if h.flags&syscall.O_ACCMODE == syscall.O_RDWR {
			v.invalidate(h.id, true)
			v.awaitWriteBacks(ctx, h.id)
		}
	}
}

// awaitWriteBacks waits for mapped pages that were on their way from the kernel before an invalidation.
func (v *volume) awaitWriteBacks(ctx context.Context, id ids.Inode) {
	if k := v.t.kernel; k != nil {
		if err := k.AwaitWriteBacks(ctx, id); err != nil {
			v.log.Warn("cannot wait for the pages of a mapping", "inode", uint64(id), "err", err)
		}
	}
}

// connect sends the last changes while programs wait, and hands their open files and locks to the client.
func (v *volume) connect(ctx context.Context) error {
	v.writeBackMappings(ctx) // they must meet the version that they were made to
	err := v.reopen(ctx)
	var known []ids.Inode
	if err == nil {
		known, err = v.handOver(ctx)
	}
	if err != nil {
		return err
	}
	v.invalidateOpen()
	for _, id := range append(known, v.id.Root()) {
		v.invalidate(id, true)
	}
	v.awaitPromises(ctx)
	v.mu.Lock()
	v.coherent = v.connected.current() != nil
	v.mu.Unlock()
	v.log.Info("connected")
	return nil
}

func (v *volume) handOver(ctx context.Context) (known []ids.Inode, err error) {
	held, cancel := context.WithTimeout(ctx, switchLimit)
	defer cancel()
	if !v.gate.close(held) {
		return nil, errBusy
	}
	if !v.local.Clean() {
		if err := v.local.Reintegrator.Run(ctx, false); err != nil {
			return nil, err
		}
	}
	if err := v.reopen(ctx); err != nil {
		return nil, err
	}
	if err := v.relock(ctx); err != nil {
		return nil, err
	}
	if err := v.local.Sync(); err != nil { // the next daemon must not take the sent changes for pending ones
		return nil, err
	}
	known = v.refs.detach(v.t.below)
	v.t.below.Recovered(v.id, func(ino ids.Inode) bool { return errs.Has(v.local.View.Check(v.local.View.IDOf(ino)), errs.IO) })
	v.switching.Lock()
	defer v.switching.Unlock()
	connected := v.gate.whileClosed(held, func() bool {
		v.cluster.since.Store(int64(clock.Now()))
		ok := v.local.Connect()
		if ok {
			v.inherited.Store(false)
			v.markDisconnected(false)
			v.connected.begin()
		}
		return ok
	})
	if !connected {
		return nil, errBusy
	}
	return known, nil
}

// reopen opens the programs' files in the client.
func (v *volume) reopen(ctx context.Context) error {
	for _, h := range v.handles.all() {
		if _, err := v.attach(ctx, h); err != nil {
			return errs.Wrap(err, "reopen", v.pathOf(h.id))
		}
	}
	return nil
}

// attach opens a file of a disconnected volume in the client's present session. It returns nil if the volume lacks it.
func (v *volume) attach(ctx context.Context, h *handle) (*clientHandle, error) {
	h.attaching.Lock()
	defer h.attaching.Unlock()
	remote, session := v.local.View.RemoteOf(h.id), func() uint64 { return v.t.below.Standing(v.id.Root()).Losses + 1 }
	if b := h.below.Load(); h.flags&syscall.O_DIRECTORY != 0 || b != nil && b.ino == remote && b.session == session() {
		return b, nil
	}
	if h.closeBelow(v.t.below); remote == 0 {
		return nil, nil
	}
	o, err := v.t.below.Open(ctx, vfs.Request{}, remote, h.flags&^syscall.O_TRUNC, false)
	if errs.Has(err, errs.NotFound) {
		v.local.Cache.Orphan(h.id)
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if h.below.Store(&clientHandle{ino: remote, number: o.Handle, session: session()}); v.handles.get(h.number) == nil { // it was released meanwhile
		h.closeBelow(v.t.below)
	}
	h.save()
	return h.below.Load(), nil
}
