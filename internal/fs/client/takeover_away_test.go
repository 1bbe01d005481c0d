package client

import (
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// newLeader replaces the leader.
func (w *world) newLeader() {
	var wg sync.WaitGroup
	w.halt()
	w.serve(&wg)
	w.t.Cleanup(func() { w.halt(); wg.Wait() })
}

// Three nodes miss two changes of the leader, and outlast their reservations. The first loses nothing, although the others use many files. The
// second loses a file that another node writes. The third stays away for longer than the patience.
func TestSessionSurvivesMissedTakeovers(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	var patience atomic.Int64
	patience.Store(int64(time.Hour))
	w.tune = func(c *server.Config) {
		c.Patience, c.Reservation = func() time.Duration { return time.Duration(patience.Load()) }, server.Term
	}
	a, b, c, d := w.client(1), w.manualClient(2), w.manualClient(3), w.client(4)
	var many []ids.Inode
	for i := range 2 * meta.MaxTaken {
		e, err := d.Mknod(w.ctx, who, ids.RootInode, fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
		w.ok(err)
		many = append(many, e.Attr.Ino)
	}
	kept, bfh := w.file(b, "kept")
	taken, cfh := w.file(c, "taken")
	lock := meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 10, Type: syscall.F_WRLCK}
	w.ok(b.SetLock(w.ctx, who, kept, bfh, lock, false))
	w.write(b, kept, bfh, 0, []byte("pending"))
	w.write(c, taken, cfh, 0, []byte("pending"))

	live := w.manualClient(5)
	lfh, local := w.open(live, many[0]), lock
	local.Start, local.End = 20, 30
	w.ok(live.SetLock(w.ctx, who, many[0], lfh, lock, false))
	w.ok(live.SetLock(w.ctx, who, many[0], lfh, local, false))

	w.hub.away.Store(1<<2 | 1<<3 | 1<<4)
	w.newLeader()
	if l, err := a.GetLock(w.ctx, who, many[0], 0, local); err != nil || l.Type != syscall.F_WRLCK {
		t.Errorf("the unflushed lock of a responsive node: %+v, %v", l, err)
	}
	w.open(a, taken)
	w.newLeader()
	for _, ino := range many {
		w.open(a, ino)
	}
	w.hub.away.Store(1 << 4)

	w.ok(b.Fsync(w.ctx, who, kept, bfh, false))
	if e, err := a.GetAttr(w.ctx, who, kept); err != nil || e.Attr.Size != 7 {
		t.Errorf("the pending write: %d bytes, %v", e.Attr.Size, err)
	}
	if err := a.SetLock(w.ctx, who, kept, 0, lock, false); !errs.Has(err, errs.LockHeld) {
		t.Errorf("the lock of a session that has resumed: %v", err)
	}
	if err := c.Fsync(w.ctx, who, taken, cfh, false); !errs.Has(err, errs.IO) {
		t.Errorf("a write to a file that was taken: %v", err)
	}
	w.isAway(4, true)
	patience.Store(1)
	w.until(func() bool { return !w.session(4, func(meta.SessionInfo) bool { return true }) })
}
