package locks

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// renewalsPerTerm is how often a domain is renewed within its term. Each renewal is a log entry.
const renewalsPerTerm = 9

// Volumes reaches the leaders of all volumes. A deleted volume is class NotFound.
type Volumes interface {
	// Change calls Client.ChangeDomain of a volume.
	Change(context.Context, ids.Volume, meta.DomainChange) (server.DomainReply, error)
	// Ask calls Client.AskDomain of the inode's volume.
	Ask(context.Context, ids.Inode, server.LockRequest) (conflict *meta.Lock, err error)
}

// ChangeDomain has the volume's leader commit a change of a domain.
func (c *Client) ChangeDomain(ctx context.Context, ch meta.DomainChange) (server.DomainReply, error) {
	r, _, err := session.Ask[server.DomainReply](ctx, c.Session, server.MethodDomain, func(k server.Caller) any {
		return server.DomainRequest{Caller: k, Change: ch}
	})
	return r, err
}

// AskDomain sends a request about a domain's lock to the leader. The file does not count as locked by this
// node, because the lock does not end with the session.
func (c *Client) AskDomain(ctx context.Context, in Inode, q server.LockRequest) (conflict *meta.Lock, err error) {
	r, _, err := c.ask(ctx, vfs.Request{}, in, server.MethodLock, q)
	return r.Conflict, err
}

// Owners decides about a domain's locks that somebody else wants.
type Owners interface {
	// Yield releases an owner's locks on a file if the owner is unresponsive, and reports whether it has.
	Yield(ino ids.Inode, owner uint64) bool
	// Late reports whether owners have had enough time to reclaim the locks of earlier servers.
	Late() bool
}

// DomainConfig is what ServeDomain needs.
type DomainConfig struct {
	ID      uint64
	Volumes Volumes
	Owners  Owners        // nil: no lock is given up
	Term    time.Duration // the leaders' server.DomainTerm
	Log     *slog.Logger
}

// Domain is one server of a lock domain. It keeps the domain's locks alive, including those that earlier
// servers have left, until its context ends.
type Domain struct {
	cfg     DomainConfig
	server  uint64
	ctx     context.Context
	end     context.CancelCauseFunc
	listing chan struct{} // a semaphore of one that orders changes of the root volume's list

	mu        sync.Mutex
	volumes   map[ids.Volume]*domainVolume
	graceOver bool
}

// domainVolume is a volume in which a domain may hold locks.
type domainVolume struct {
	asked  int         // requests of this server so far
	asking int         // and in progress
	used   bool        // this server may hold locks there
	listed bool        // this server has told the root volume so
	swept  bool        // no lock of an earlier server is left
	lapse  *time.Timer // ends the Domain; nil while no lock is held
}

func (v *domainVolume) empty() bool { return v.swept && !v.used }

// ServeDomain makes the caller the server of a domain, and fences all earlier ones. It waits for the root
// volume's leader until ctx ends.
func ServeDomain(ctx context.Context, cfg DomainConfig) (*Domain, error) {
	// The time keeps the numbers increasing if a recovery has rolled back only the root volume's log.
	begin := meta.DomainChange{Step: meta.DomainBegin, ID: cfg.ID, Server: uint64(max(clock.Wall().UnixNano(), 0))}
	r, err := cfg.Volumes.Change(ctx, 0, begin)
	if err != nil {
		return nil, err
	}
	d := &Domain{cfg: cfg, server: r.Domain.Server, listing: make(chan struct{}, 1), volumes: map[ids.Volume]*domainVolume{}}
	d.ctx, d.end = context.WithCancelCause(ctx)
	for _, v := range r.Domain.Volumes {
		d.volumes[v] = &domainVolume{}
	}
	for _, v := range r.Domain.Volumes {
		go d.keepAlive(v)
	}
	return d, nil
}

// Context ends when this server must stop acting on its locks: it has been replaced, has failed to renew or
// to release them, or the context of ServeDomain has ended. Its cause says which.
func (d *Domain) Context() context.Context { return d.ctx }

// Test returns the first lock that conflicts with l, or nil.
func (d *Domain) Test(ctx context.Context, ino ids.Inode, l meta.Lock) (conflict *meta.Lock, err error) {
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	l.Domain, l.Server = d.cfg.ID, d.server
	return d.cfg.Volumes.Ask(ctx, ino, server.LockRequest{Lock: l, Test: true})
}

// Set takes, changes or releases a POSIX lock, unless it returns a conflicting one. With reclaim it only
// takes over what the owner holds already, and otherwise returns class NotFound.
func (d *Domain) Set(ctx context.Context, ino ids.Inode, l meta.Lock, reclaim bool) (conflict *meta.Lock, err error) {
	if err := d.ended(); err != nil {
		return nil, err
	}
	ctx, cancel := opctx.Uninterruptible(ctx, vfs.Request{}) // an abandoned request may be granted
	defer cancel()
	v, done := d.use(ino.Volume())
	defer done()
	if err := d.list(ctx, v); err != nil {
		return nil, d.check(err)
	}
	l.Domain, l.Server = d.cfg.ID, d.server
	sent := clock.Now()
	if conflict, err = d.cfg.Volumes.Ask(ctx, ino, server.LockRequest{Lock: l, Reclaim: reclaim}); err != nil || conflict != nil {
		return conflict, d.check(err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if v.lapse == nil {
		v.lapse = time.AfterFunc(d.left(sent), func() {
			d.end(errs.E(errs.Unavailable, "renew locks", "", "volume %d has been unreachable for so long that they may expire", ino.Volume()))
		})
	}
	return nil, nil
}

// Release releases a range for good, also after the Domain's context has ended. If that fails, it ends the
// Domain: the lock would otherwise be renewed for ever, and the next server drops it.
func (d *Domain) Release(ino ids.Inode, l meta.Lock) error {
	ctx, cancel := opctx.Bounded(context.Background())
	defer cancel()
	l.Domain, l.Server, l.Type = d.cfg.ID, d.server, syscall.F_UNLCK
	_, err := d.cfg.Volumes.Ask(ctx, ino, server.LockRequest{Lock: l})
	if err == nil || errs.Has(err, errs.NotFound) {
		return nil
	}
	d.end(errs.E(errs.Unavailable, "release a lock", "", "%v", err))
	return d.ended()
}

// Yield releases a lock that somebody wants if its owner is unresponsive, and reports whether it has.
func (d *Domain) Yield(ctx context.Context, ino ids.Inode, l meta.Lock) bool {
	switch owners := d.cfg.Owners; {
	case owners == nil || d.ended() != nil:
	case l.Server == d.server:
		return owners.Yield(ino, l.Owner)
	case owners.Late(): // the log orders this against a reclaim
		_, err := d.cfg.Volumes.Change(ctx, ino.Volume(), meta.DomainChange{Step: meta.DomainEndGrace, ID: d.cfg.ID, Server: d.server, Ino: ino, Owner: l.Owner})
		return d.check(err) == nil
	}
	return false
}

// EndGrace releases the locks that earlier servers have left and this one has not reclaimed. Where that
// fails, the next renewal repeats it.
func (d *Domain) EndGrace(ctx context.Context) error {
	if err := d.ended(); err != nil {
		return err
	}
	d.mu.Lock()
	d.graceOver = true
	volumes := slices.Collect(maps.Keys(d.volumes))
	d.mu.Unlock()
	failed := make([]error, len(volumes))
	var wg sync.WaitGroup
	for i, id := range volumes {
		wg.Go(func() { failed[i] = d.renew(ctx, id) })
	}
	wg.Wait()
	return errors.Join(failed...)
}

// use has the domain renewed in a volume, at least until done is called.
func (d *Domain) use(id ids.Volume) (v *domainVolume, done func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if v = d.volumes[id]; v == nil {
		v = &domainVolume{}
		d.volumes[id] = v
		go d.keepAlive(id)
	}
	v.used = true
	v.asked++
	v.asking++
	return v, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		v.asking--
	}
}

// list tells the root volume about v before this server takes a lock there, so that the next server finds
// the lock.
func (d *Domain) list(ctx context.Context, v *domainVolume) error {
	d.mu.Lock()
	listed := v.listed
	d.mu.Unlock()
	if listed {
		return nil
	}
	select {
	case d.listing <- struct{}{}:
		defer func() { <-d.listing }()
	case <-ctx.Done():
		return opctx.Err(ctx, "the root volume does not answer")
	}
	c := meta.DomainChange{Step: meta.DomainList, ID: d.cfg.ID, Server: d.server}
	d.mu.Lock()
	for id, v := range d.volumes {
		if !v.empty() {
			c.Volumes = append(c.Volumes, id)
		}
	}
	listed = v.listed
	d.mu.Unlock()
	if listed {
		return nil
	}
	_, err := d.cfg.Volumes.Change(ctx, 0, c)
	d.mu.Lock()
	defer d.mu.Unlock()
	v.listed = err == nil
	return err
}

// keepAlive renews the domain in one volume. The first renewal fences earlier servers there.
func (d *Domain) keepAlive(id ids.Volume) {
	for {
		if err := d.renew(d.ctx, id); err != nil && d.ctx.Err() == nil {
			d.cfg.Log.Warn("cannot renew the locks of NFS clients", "volume", uint64(id), "err", err)
		}
		if !clock.Sleep(d.ctx, d.cfg.Term/renewalsPerTerm) {
			return
		}
	}
}

// renew renews the domain in a volume that may have its locks, and ends the grace period there if it is due.
func (d *Domain) renew(ctx context.Context, id ids.Volume) error {
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	c := meta.DomainChange{Step: meta.DomainRenew, ID: d.cfg.ID, Server: d.server}
	d.mu.Lock()
	v := d.volumes[id]
	if d.graceOver && !v.swept {
		c.Step = meta.DomainEndGrace
	}
	empty, answered := v.empty(), v.asked-v.asking
	d.mu.Unlock()
	if empty {
		return nil
	}
	sent := clock.Now()
	r, err := d.cfg.Volumes.Change(ctx, id, c)
	if errs.Has(err, errs.NotFound) { // the locks were deleted with the volume
		r.Empty = true
	} else if err != nil {
		return d.check(err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	v.swept = v.swept || r.Empty || c.Step == meta.DomainEndGrace
	switch {
	case r.Empty && v.asked == answered: // renewals stop, so that an idle volume can rest
		if v.lapse != nil {
			v.lapse.Stop()
		}
		v.used, v.listed, v.lapse = false, false, nil
	case v.lapse != nil:
		v.lapse.Reset(d.left(sent))
	}
	return nil
}

// left returns how much longer this server may rely on a renewal that it sent at sent. The last third of
// the term covers clock drift and operations that are still in progress.
func (d *Domain) left(sent clock.Instant) time.Duration {
	return d.cfg.Term*2/3 - clock.Now().Sub(sent)
}

// check ends the Domain if err says that this server has been fenced.
func (d *Domain) check(err error) error {
	if errs.Has(err, errs.Permission) {
		d.end(errs.E(errs.Unavailable, "", "", "%v", err))
		return d.ended()
	}
	return err
}

// ended returns an error of class Unavailable once the Domain has ended, so that clients try the next server.
func (d *Domain) ended() error {
	if d.ctx.Err() == nil {
		return nil
	}
	return errs.E(errs.Unavailable, "lock", "", "this server has stopped: %v", context.Cause(d.ctx))
}
