package client

import (
	"context"
	"os"
	"sync"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/inodestate"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// leaseHolder acquires leases, answers recalls and takeovers, and reports open files to the leader. Package
// inodestate makes its decisions.
type leaseHolder struct {
	cfg     *Config
	count   *counts
	sess    *session.Session
	inodes  *inodeTable
	handles *handleTable
	kernel  *kernelCache
	flusher *flusher

	takingOver sync.Mutex
}

// holds reports whether the inode has a lease of at least mode m that may be used now. The caller holds in.mu.
func (in *inode) holds(sess *session.Session, m server.Mode) bool {
	if !in.hold.Has(m) {
		return false // without reading the clock
	}
	_, standing := sess.Standing()
	return in.hold.Holds(m, standing)
}

// enterEpoch drops a lease of an earlier epoch. The caller holds in.mu.
func (in *inode) enterEpoch(epoch uint64) {
	if in.hold.Enter(epoch) {
		in.forget()
		in.open.reported, in.open.kept = false, false
	}
}

// forget drops the lease and what was known under it. What is pending stays.
func (in *inode) forget() {
	in.hold.Drop()
	in.save()
	in.uncache()
}

// uncache drops what was known under a lease.
func (in *inode) uncache() {
	in.kernel.keeps, in.kernel.linked, in.names.promised.attrs = 0, true, 0
	in.dropContent()
	in.names.entries, in.names.complete, in.names.wanted = nil, false, 0
	in.names.ahead.next, in.names.ahead.order, in.names.kept.list = 0, nil, nil
	in.xattr.bare = in.xattr.values != nil && len(in.xattr.values) == 0
	in.xattr.set(nil, nil)
	in.target = ""
	in.open.run.notRunning, in.open.run.notWritten = false, false
	in.locks.Uncache()
}

// install accepts a grant that came with attr, unless it was recalled in transit. It reports whether the
// lease is in force. The caller holds in.mu.
func (lh *leaseHolder) install(in *inode, g server.Grant, attr *meta.Attr, s session.State) bool {
	if g.Mode == server.None {
		in.names.promised.ended = clock.Now() // other nodes are using the directory
		return false
	}
	if now, ok := lh.sess.Current(); !ok || now != s {
		return false
	}
	in.enterEpoch(s.Epoch)
	if in.floor.refuses(s.Epoch, g.Seq) {
		return in.hold.Has(g.Mode)
	}
	in.open.run.notRunning = in.open.run.notRunning && in.hold.Mode() == server.Write
	out := in.hold.Grant(g.Mode, g.Seq)
	switch out {
	case inodestate.Late:
		return in.hold.Has(g.Mode)
	case inodestate.GiveBack:
		go lh.sess.Release(s, in.givenUp(g.Seq))
		return false
	case inodestate.First:
		in.uncache()
		in.names.alone = clock.Now()
		fallthrough
	case inodestate.Further:
		in.kernel.sized = in.kernel.sized && attr.Size == in.attr.Size
		in.update(attr)
	}
	if out == inodestate.First {
		in.restoreNames()
	}
	if g.Mode == server.Write {
		lh.inodes.written.add(in.ino)
	}
	in.open.run.granted(g)
	in.xattr.caps = g.Caps
	if g.Bare && out != inodestate.Again { // else some may have been set here
		in.xattr.set(nil, noXattrs)
	}
	in.save()
	in.used = clock.Now()
	return true
}

// installWith is install for a grant that came with the file's content. The content is used only if the lease
// is new, because under an older one it may have changed locally. The caller holds in.mu.
func (lh *leaseHolder) installWith(in *inode, g server.Grant, attr *meta.Attr, content *server.Content, s session.State) bool {
	in.enterEpoch(s.Epoch)
	held := in.hold.Has(server.Read)
	ok := lh.install(in, g, attr, s)
	if ok && !held && content != nil && in.hold.Seq() == g.Seq {
		in.content.extents.Set(content.Extents)
	}
	return ok
}

// givenUp returns the report of a released lease, which tells the leader whether the inode is open here. The
// caller holds in.mu.
func (in *inode) givenUp(seq uint64) server.Held {
	in.open.reported = in.open.reported || in.open.count > 0
	return server.Held{Ino: in.ino, Seq: seq, Open: in.open.count > 0, At: clock.Now()}
}

// need says what kind of admission ensure gives.
type need struct {
	mode    server.Mode
	content bool   // uses content: it is counted until done
	launder bool   // written back from a mapping: passes the gate, never acquires
	read    uint64 // reads content up to there into the kernel's pages
	end     uint64 // changes content up to there
	strip   bool   // changes content or owner: takes capabilities away
	open    bool   // the file is being opened
	once    bool   // attributes that are true now will do, without a lease
	names   bool   // names are changed: there may be no lease to be had, and none is used that is being given up
	bare    *bool  // set if such attributes come and there are no extended ones
}

// atEnd reports whether a read into the kernel's pages up to this offset covers the page with the file's end. Such
// a read must wait while the file grows. The caller holds in.mu.
func (in *inode) atEnd(to uint64) bool { return to > in.attr.Size&^(uint64(os.Getpagesize())-1) }

// ensure obtains the lease that n asks for and calls admit under in.mu while it is held. If n.once is set and
// the leader grants no lease, it returns attributes that may be used once.
func (lh *leaseHolder) ensure(ctx context.Context, in *inode, n need, admit func()) (once *meta.Attr, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	start := lh.sess.Epoch()
	inLine := false
	for {
		s, standing := lh.sess.Standing()
		switch in.hold.Admit(inodestate.Need{Mode: n.mode, Content: n.content, Launder: n.launder, Pages: n.read > 0, End: in.atEnd(n.read), Names: n.names}, standing) {
		case inodestate.Go:
			lh.count.hits.Add(1)
			in.used = clock.Now()
			if admit != nil {
				admit()
			}
			return nil, nil
		case inodestate.Fail:
			err = session.LostError()
		case inodestate.Fill:
			err = lh.fill(ctx, in, n)
		case inodestate.AwaitSession:
			in.mu.Unlock()
			_, err = lh.sess.AwaitSameUnless(ctx, s, func() bool { return n.content && in.purging() })
			in.mu.Lock()
			if !n.content && lh.sess.Epoch() != s.Epoch { // retry in the next session
				err = nil
			}
		case inodestate.AwaitGrowth:
			if in.hold.Growth.Bar() {
				in.changed()
			}
			err = in.wait(ctx)
			in.hold.Growth.Unbar()
		case inodestate.Await:
			end := lh.sess.FollowCommit(ctx) // the request ahead of this one may wait for it
			err = in.wait(ctx)
			end()
		case inodestate.Acquire:
			var none bool
			if once, none, err = lh.acquire(ctx, in, n, start, inLine); once != nil {
				return once, nil
			}
			// Ask for more than is needed, because that request queues and is eventually granted. If another
			// request obtains a weaker lease first, use that one. Waiting while holding it could deadlock, since
			// its recall may wait for a page that this request has locked.
			inLine = inLine || none
		}
		if err != nil {
			return nil, err
		}
	}
}

// acquire asks the leader once for a lease, for a request that began in epoch start. If the leader grants
// none, it reports that or returns attributes that may be used once. The caller holds in.mu.
func (lh *leaseHolder) acquire(ctx context.Context, in *inode, n need, start uint64, inLine bool) (once *meta.Attr, none bool, err error) {
	if n.content && lh.sess.Epoch() != start {
		// The session was lost during the wait. This request holds page locks, so it must fail to let the purge
		// proceed.
		return nil, false, session.LostError()
	}
	q := server.AcquireRequest{Ino: in.ino, Mode: in.hold.Wanted(n.mode), Open: n.open, OrNone: n.names || n.once}
	if inLine {
		q.Mode, q.OrRead = server.Write, q.Mode == server.Read
	}
	lh.count.misses.Add(1)
	r, s, err := lh.askLease(ctx, in, q, n, start)
	if err != nil {
		if n.open { // the leader may have recorded the open although the reply was lost
			in.enterEpoch(s.Epoch)
			in.open.reported = true
		}
		if errs.Has(err, errs.Reserved) {
			err = lh.pauseForReservation(ctx, in, err)
		}
		if n.content && lh.sess.Epoch() != start {
			err = session.LostError()
		}
		return nil, false, err
	}
	if !lh.installWith(in, r.Grant, &r.Attr, r.Content, s) && !in.hold.Has(server.Read) {
		in.xattr.bare = r.Grant.Bare
	}
	if r.Noted && in.hold.Epoch() == s.Epoch {
		in.open.reported = true
	}
	switch {
	case r.Grant.Mode != server.None:
		return nil, false, nil
	case n.names:
		return nil, true, errs.E(errs.Busy, "lease", "", "several nodes are changing the inode")
	case !n.once:
		return nil, true, nil
	case n.bare != nil:
		*n.bare = r.Grant.Bare
	}
	return &r.Attr, true, nil
}

// pauseForReservation precedes the next request for a lease that is reserved. Other requests for the inode can ask
// meanwhile, because one of them may be entitled to take the lease. The caller holds in.mu, which is released meanwhile.
func (lh *leaseHolder) pauseForReservation(ctx context.Context, in *inode, why error) error {
	in.mu.Unlock()
	defer in.mu.Lock()
	if !clock.Sleep(ctx, lh.sess.ReservedPause()) {
		return opctx.Err(ctx, why.Error())
	}
	return nil
}

// askLease sends the inode's one outstanding lease request. It releases in.mu meanwhile.
func (lh *leaseHolder) askLease(ctx context.Context, in *inode, q server.AcquireRequest, n need, epoch uint64) (server.AcquireReply, session.State, error) {
	in.hold.Ask()
	in.mu.Unlock()
	if n.content { // purge waits for this request
		var cancel context.CancelFunc
		ctx, cancel = lh.sess.WithEpoch(session.UnlessRefused(ctx, in.purging), epoch)
		defer cancel()
	}
	r, s, err := session.AskUnlessReserved[server.AcquireReply](ctx, lh.sess, server.MethodAcquire, func(k server.Caller) any {
		q.Caller = k
		return q
	})
	lh.countWait(ctx, r.Grant)
	in.mu.Lock()
	in.hold.Answered()
	if now, _ := lh.sess.Current(); err == nil && now == s {
		in.floor.admit(r.Grant.Seq)
	}
	in.changed()
	return r, s, err
}

// countWait charges the time that a grant waited for another node to the program of ctx.
func (lh *leaseHolder) countWait(ctx context.Context, g server.Grant) {
	if g.Rival == 0 {
		return
	}
	if program := opctx.Program(ctx).Origin; program != nil {
		lh.cfg.Contention.Add(program.Thread(), g.Rival, 0, g.Waited)
	}
}

// acquireForNames obtains a write lease for a local name change, and reports whether it can be used.
func (lh *leaseHolder) acquireForNames(ctx context.Context, in *inode) bool {
	in.mu.Lock()
	busy := clock.Now().Before(in.contended)
	in.mu.Unlock()
	if busy {
		return false
	}
	_, err := lh.ensure(ctx, in, need{mode: server.Write, names: true}, nil)
	if errs.Has(err, errs.Busy) {
		in.mu.Lock()
		in.contended = clock.Now().Add(busyFor)
		in.mu.Unlock()
	}
	return err == nil
}

// fill fetches the state of an inode whose lease was inherited from the previous process. It asks for no new
// lease: that request would queue behind a recall, which may be waiting for a page that the caller has
// locked. The caller holds in.mu.
func (lh *leaseHolder) fill(ctx context.Context, in *inode, n need) error {
	if in.hold.Asking() {
		return in.wait(ctx)
	}
	epoch := lh.sess.Epoch()
	r, s, err := lh.askLease(ctx, in, server.AcquireRequest{Ino: in.ino, Mode: server.Read, Held: true}, n, epoch)
	switch {
	case n.content && lh.sess.Epoch() != epoch:
		return session.LostError()
	case errs.Has(err, errs.Reserved):
		return lh.pauseForReservation(ctx, in, err)
	case err != nil:
		return err
	case !lh.installWith(in, r.Grant, &r.Attr, r.Content, s) && in.hold.Blank() && s.Epoch == in.hold.Epoch():
		in.update(&r.Attr) // valid until the recall is answered
		in.hold.Filled()
		in.xattr.caps = r.Grant.Caps
	}
	return nil
}
