package client

import (
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// effects describes what an operation at the leader changes in the cache.
type effects struct {
	dirs   []*inode                                    // directories whose entries change
	delta  func(d *inode, r *meta.Result)              // makes that change in the cached entries
	others []*inode                                    // directories that change otherwise
	files  []*inode                                    // files whose attributes change
	grant  func(r *server.ApplyReply, s session.State) // installs the leases on what was created
	opened *func()                                     // see session.Options
	moved  func()                                      // records that the kernel carries cache timeouts over
	judged *server.Judged                              // see session.Options
	first  []meta.Op                                   // executed before the operation, in the same log entry

	guarded *inode // if set, judged counts only while this directory exists; see guardPresumedDir
}

// atLeader has the leader execute one operation. Pending changes go before it or with it, which keeps this
// node's order. The request releases the leases on what changes, because other nodes may see the new state
// before the reply arrives.
func (ns *namespace) atLeader(ctx context.Context, req vfs.Request, op meta.Op, m effects) (*meta.Result, error) {
	once, err := ns.sess.SentBefore(ctx, req)
	if err != nil {
		return nil, err
	}
	for ; ; once = (session.Sent{}) {
		r, err := ns.tryAtLeader(ctx, req, op, m, once)
		if errs.Has(err, errs.NameTooOld) && m.guarded != nil && ns.isDeleted(ctx, m.guarded) {
			m.judged, m.guarded = nil, nil
		}
		if errs.Has(err, errs.NameTooOld) && m.judged != nil {
			return r, errs.E(errs.Stale, "", "", "%w", err) // the kernel repeats its lookups and permission checks
		}
		if errs.Has(err, errs.NameTooOld) && ctx.Err() == nil {
			continue // another node has just changed one of the names
		}
		if err == nil {
			ns.backlog.noteAtLeader(req, &op, r, &m)
			ns.kernel.awaitPromises(ctx, req, &op)
		}
		return r, err
	}
}

// tryAtLeader is one attempt of atLeader.
func (ns *namespace) tryAtLeader(ctx context.Context, req vfs.Request, op meta.Op, m effects, once session.Sent) (*meta.Result, error) {
	under, err := ns.sess.Await(ctx)
	if err != nil {
		return nil, err
	}
	if err := ns.checkIntact(ctx, req, &op); err != nil { // the wait may have ended with a loss
		return nil, err
	}
	// The leader may apply an aborted operation later, and would not recall the leases that were kept for it.
	dirs, err := ns.suspend(ctx, req, slices.Concat(m.dirs, m.others), once.Seq == 0 && !req.Aborts(ctx))
	if err != nil {
		return nil, err
	}
	defer dirs.end()
	a := attempt{effects: m, under: under, suspended: dirs}
	for _, in := range m.files {
		in.mu.Lock()
		if in.open.count > 0 { // op reports it as open, and the last close is reported later
			in.open.count++
			defer ns.leases.closeInode(in, false, nil)
		}
		in.mu.Unlock()
		h, err := ns.leases.revoke(ctx, req, in)
		if err != nil {
			return nil, err
		}
		if h.Seq != 0 || h.Open {
			a.held = append(a.held, h)
		}
	}
	if once.Seq != 0 {
		if err := ns.flusher.flush(ctx, req); err != nil {
			return nil, err
		}
		a.once = once
		_, r, err := ns.send(ctx, req, under, once.Repeat(op), &a, once.Ops > 1)
		if r != nil || err != nil {
			return r, err
		}
		a.once = session.Sent{} // the leader omitted the operation
		if under, err = ns.sess.AwaitSame(ctx, under); err != nil {
			return nil, err
		}
		_, r, err = ns.send(ctx, req, under, []meta.Op{op}, &a, false)
		return r, err
	}
	var r *meta.Result
	var refused error
	last, ops := &op, append(slices.Clip(m.first), op)
	if len(ops) > 1 { // a flush can carry only one operation
		last = nil
	}
	went, err := ns.flusher.flushWith(ctx, req, under, last, func(ctx context.Context, s session.State, ops []meta.Op) (all []meta.Result, err error) {
		all, r, refused = ns.send(ctx, req, s, ops, &a, true)
		if all == nil {
			err = refused
		}
		return all, err
	})
	switch {
	case went:
		return r, refused
	case err != nil:
		return nil, err
	}
	if under, err = ns.sess.AwaitSame(ctx, under); err != nil {
		return nil, err
	}
	_, r, err = ns.send(ctx, req, under, ops, &a, false)
	if err == session.ErrBusy {
		if err = dirs.giveWay(ctx); err == nil {
			_, r, err = ns.send(ctx, req, under, ops, &a, false) // under the same sequence number, because a reply may have been lost
		}
	}
	return r, err
}

// attempt is one try at an operation at the leader.
type attempt struct {
	effects
	under     session.State // in which the leases on files were released
	held      []server.Held // those leases
	suspended *suspension
	once      session.Sent // how the operation was sent before
}

// send sends ops, the last of which is the attempt's, and returns all results and that one's. With prompt,
// the operation has no result if leases conflicted with it.
func (ns *namespace) send(ctx context.Context, req vfs.Request, under session.State, ops []meta.Op, a *attempt, prompt bool) (all []meta.Result, own *meta.Result, err error) {
	t := session.Options{Opened: a.opened, Prompt: prompt, Record: true, Resent: a.once, Judged: a.judged}
	if under == a.under { // otherwise the leases belong to another term and are void
		t.Relinquish = slices.Clone(a.held)
	}
	give := func(d *inode) {
		d.mu.Lock()
		if a.suspended.kept {
			t.Keep = append(t.Keep, d.ino)
		} else if d.holds(ns.sess, server.Read) {
			t.Relinquish = append(t.Relinquish, d.givenUp(d.hold.Seq()))
			d.retainNames()
			d.forget()
		}
		d.hold.Expect()
		d.mu.Unlock()
	}
	for _, d := range a.dirs {
		if give(d); !a.suspended.kept {
			t.Want = append(t.Want, d.ino)
		}
	}
	for _, d := range a.others {
		give(d)
	}
	if a.suspended.kept && !prompt {
		t.Busy = &a.once
	}
	if ns.backlog.harmedSince(ns.inodes.cfg.authors.Of(req.Pid), a.under.Losses) {
		under = a.under // vet then refuses the operation
	}
	r, s, fresh, err := ns.sess.Apply(ctx, req, under, ops, t)
	if err == nil {
		all = r.Results
	}
	if len(all) == len(ops) {
		r.Results = all[len(ops)-1:]
		own = &r.Results[0]
	}
	if a.opened != nil && (own == nil || own.Err != 0) {
		(*a.opened)() // there is nothing to be kept
	}
	for _, d := range a.dirs {
		d.mu.Lock()
		d.hold.Arrived()
		if own != nil && fresh {
			ns.regain(d, &r, s, a.delta)
		}
		d.changed()
		d.mu.Unlock()
	}
	for _, d := range a.others {
		d.mu.Lock()
		d.hold.Arrived()
		d.changed()
		d.mu.Unlock()
	}
	if err == session.ErrBusy {
		return nil, nil, err
	}
	if a.suspended.kept && !(own == nil && err == nil) { // otherwise the leader omitted the operation
		for _, d := range a.suspended.dirs {
			delta := a.delta
			if !slices.Contains(a.dirs, d) {
				delta = nil
				ns.kernel.dropListing(d)
			}
			ns.followLeader(d, own, delta)
		}
		if a.moved != nil {
			a.moved()
		}
		ns.kernel.dirsChanged(req, a.suspended.dirs)
	}
	if own == nil {
		return all, nil, err
	}
	if err := result(ops[len(ops)-1].Kind, own); err != nil {
		return all, nil, err
	}
	if a.grant != nil {
		if !fresh {
			r.Grants = nil
		}
		a.grant(&r, s)
	}
	return all, own, nil
}

// followLeader updates a cached directory that the leader has changed under this node's write lease. done is
// the result, or nil if the outcome is unknown.
func (ns *namespace) followLeader(d *inode, done *meta.Result, delta func(*inode, *meta.Result)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.generation++
	if done != nil && done.Err != 0 {
		return
	}
	d.xattr.set(nil, nil)
	if done == nil { // the operation may or may not have been applied
		d.names.entries, d.names.complete = nil, false
		d.hold.Outdated()
		return
	}
	if a := done.AttrOf(d.ino); a != nil {
		d.attr = *a
	} else { // it is removed
		d.hold.Outdated()
	}
	switch {
	case delta == nil:
	case d.names.entries == nil: // it may have been known to be empty
		d.names.complete = false
	default:
		delta(d, done)
	}
}

// regain takes the lease on a directory again, and restores its names if no other node has changed any. The
// caller holds d.mu.
func (ns *namespace) regain(d *inode, r *server.ApplyReply, s session.State, delta func(*inode, *meta.Result)) {
	for i, g := range r.Grants {
		if g.Ino != d.ino || i >= len(r.Attrs) || d.hold.Mode() != server.None || !ns.leases.install(d, g, &r.Attrs[i], s) {
			continue
		}
		f, done := d.names.former, &r.Results[0]
		if a := done.AttrOf(d.ino); f == nil || a == nil || a.Version != f.version+1 || a.Version != d.attr.Version {
			continue
		}
		d.names.former, d.names.entries, d.names.complete = nil, f.entries, f.complete
		if delta != nil {
			delta(d, done)
		}
	}
}

// touch adds an inode whose attributes the operation changes.
func (m *effects) touch(in *inode) {
	if in == nil {
		return
	}
	in.mu.Lock()
	dir := in.isDir()
	in.mu.Unlock()
	if dir {
		m.others = append(m.others, in)
	} else {
		m.files = append(m.files, in)
	}
}

// result converts an operation's result to an error. The state machine's error classes are part of the log format,
// and two of them differ from what programs expect of a name change.
func result(kind meta.OpKind, r *meta.Result) error {
	class := errs.Class(r.Err)
	switch kind {
	case meta.OpCreate, meta.OpLink, meta.OpRename:
		switch class {
		case errs.TooLarge:
			class = errs.TooManyLinks
		case errs.Loop: // a directory into itself
			class = errs.Invalid
		}
	}
	if class == 0 {
		return nil
	}
	return errs.E(class, "", "", "%s", r.Why)
}

// suspension is a set of directories in which local name changes are stopped while the leader changes them.
type suspension struct {
	kernel *kernelCache
	dirs   []*inode
	kept   bool // their write leases are kept
}

// suspend stops local name changes in directories and flushes the earlier ones. It keeps the leases if the
// kernel caches names in one of them: the caller holds the kernel's directory locks, so those names cannot be
// expired. The operation must then not wait for another node, which may be waiting for these leases.
func (ns *namespace) suspend(ctx context.Context, req vfs.Request, dirs []*inode, keep bool) (*suspension, error) {
	dirs = slices.Clone(dirs)
	slices.SortFunc(dirs, func(a, b *inode) int { return cmp.Compare(a.ino, b.ino) })
	a := &suspension{kernel: ns.kernel, dirs: slices.Compact(dirs)}
	keep = keep && slices.ContainsFunc(a.dirs, func(d *inode) bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.names.promised.hold()
	})
	for _, d := range a.dirs {
		keep = keep && ns.leases.acquireForNames(ctx, d)
	}
	for _, d := range a.dirs {
		d.mu.Lock()
		d.hold.Shut()
		keep = keep && d.holds(ns.sess, server.Write) && !d.hold.Revoking()
	}
	for _, d := range a.dirs {
		if a.kept = keep; keep {
			d.hold.Keep()
		}
		d.mu.Unlock()
	}
	var err error
	if !keep {
		err = a.expire(ctx)
	}
	for _, d := range a.dirs {
		d.mu.Lock()
		for d.changes.Names() > 0 && err == nil {
			d.mu.Unlock()
			err = ns.flusher.flush(ctx, req)
			d.mu.Lock()
		}
		d.mu.Unlock()
	}
	if err != nil {
		a.end()
	}
	return a, err
}

// expire makes the kernel revalidate all names in the directories. It first waits for other requests
// that keep a lease there.
func (a *suspension) expire(ctx context.Context) (err error) {
	for _, d := range a.dirs {
		d.mu.Lock()
		for d.hold.Kept() && err == nil {
			err = d.wait(ctx)
		}
		if err == nil {
			err = a.kernel.expireNames(ctx, d)
		}
		d.mu.Unlock()
	}
	return err
}

// giveWay continues without the leases.
func (a *suspension) giveWay(ctx context.Context) error {
	a.release()
	return a.expire(ctx)
}

func (a *suspension) release() {
	for _, d := range a.dirs {
		d.mu.Lock()
		if a.kept {
			d.hold.Unkeep()
		}
		d.changed()
		d.mu.Unlock()
	}
	a.kept = false
}

func (a *suspension) end() {
	a.release()
	for _, d := range a.dirs {
		d.mu.Lock()
		d.hold.Reopen()
		d.changed()
		d.mu.Unlock()
	}
}
