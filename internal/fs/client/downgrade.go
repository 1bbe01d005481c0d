package client

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/server"
)

// Other nodes must wait for the write leases of an unresponsive node (server.Reservation). The client therefore turns a write
// lease into a read lease soon after the inode's last change is committed. All caches stay valid.

const (
	// downgradeAfter is how long an inode must stay closed and unchanged. The next change then costs a request.
	downgradeAfter = 2 * time.Second
	// downgradeEvery is how often the inodes with write leases are checked, which adds to that time.
	downgradeEvery = time.Second
)

// writeLeases lists the inodes that may have a write lease, so that finding them costs nothing for all others.
type writeLeases struct {
	added notify.Signal

	mu    sync.Mutex // a leaf
	fresh map[ids.Inode]quiet
}

// quiet says since when an inode has been closed and committed with this ctime. The zero value means that it is not.
type quiet struct {
	ctime int64
	since clock.Instant
}

func (w *writeLeases) add(ino ids.Inode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.fresh == nil {
		w.fresh = map[ids.Inode]quiet{}
		w.added.Notify()
	}
	w.fresh[ino] = quiet{}
}

// moveTo empties the list into another.
func (w *writeLeases) moveTo(all map[ids.Inode]quiet) {
	w.mu.Lock()
	fresh := w.fresh
	w.fresh = nil
	w.mu.Unlock()
	maps.Copy(all, fresh)
}

// downgradeIdle downgrades the write leases that are not needed any more, until ctx ends.
func (lh *leaseHolder) downgradeIdle(ctx context.Context) {
	list := &lh.inodes.written
	for _, in := range lh.inodes.all() { // the previous process may have left some
		list.add(in.ino)
	}
	var watched map[ids.Inode]quiet
	for {
		if len(watched) == 0 {
			watched = map[ids.Inode]quiet{} // frees the memory of a burst
			select {
			case <-list.added:
			case <-ctx.Done():
			}
		}
		if !clock.Sleep(ctx, downgradeEvery) {
			return
		}
		list.moveTo(watched)
		if s, valid := lh.sess.Current(); valid {
			lh.downgradeQuiet(ctx, s, watched)
		} else if s.ID == 0 { // so there are no leases
			clear(watched)
		}
	}
}

// downgradeQuiet downgrades the leases of those inodes that have been quiet for long enough, and stops watching them.
func (lh *leaseHolder) downgradeQuiet(ctx context.Context, s session.State, watched map[ids.Inode]quiet) {
	var given []server.Held
	for ino, was := range watched {
		in := lh.inodes.awake(ino)
		if in == nil {
			delete(watched, ino)
			continue
		}
		in.mu.Lock()
		switch {
		case in.hold.Mode() != server.Write:
			delete(watched, ino)
		case !in.hold.MayDowngrade() || in.changes.Uncommitted() || in.locks.Releasing():
			watched[ino] = quiet{}
		case was.since == 0 || was.ctime != in.attr.Ctime:
			watched[ino] = quiet{in.attr.Ctime, clock.Now()}
		case clock.Now().Sub(was.since) < downgradeAfter:
		case in.hold.Seq() == 0:
			lh.learnGrant(ctx, s, in)
		default:
			if now, valid := lh.sess.Current(); valid && now == s && in.hold.Epoch() == s.Epoch {
				in.hold.Downgrade()
				in.locks.Uncache()
				in.save()
				given = append(given, server.Held{Ino: ino, Seq: in.hold.Seq()})
				delete(watched, ino)
			}
		}
		in.mu.Unlock()
		if len(given) == releasesAtOnce {
			lh.sess.Downgrade(s, given)
			given = nil
		}
	}
	if len(given) > 0 {
		lh.sess.Downgrade(s, given)
	}
}

// learnGrant asks a new leader which number it has given to a lease. The caller holds in.mu, which is released meanwhile.
func (lh *leaseHolder) learnGrant(ctx context.Context, s session.State, in *inode) {
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	r, s, err := lh.askLease(ctx, in, server.AcquireRequest{Ino: in.ino, Mode: server.Read, Held: true}, need{}, s.Epoch)
	if err == nil { // otherwise the next round asks again
		lh.installWith(in, r.Grant, &r.Attr, r.Content, s)
	}
}
