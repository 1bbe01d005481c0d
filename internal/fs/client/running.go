package client

import (
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// exitLag is how long the kernel may take to release the file of a program that has ended.
	exitLag = 200 * time.Millisecond
	// exitPoll is how often that is checked.
	exitPoll = 10 * time.Millisecond
)

// refuseRunning fails with ETXTBSY if another node runs a file that a program is about to write or truncate. The kernel
// has checked this node's programs. The answer lasts as long as the write lease, which a start elsewhere recalls.
func (c *Client) refuseRunning(ctx context.Context, req vfs.Request, ino ids.Inode) error {
	if req.InProcess || req.Reentrant() || c.cfg.Remote {
		return nil
	}
	in := c.inodes.get(ino)
	in.mu.Lock()
	executable := in.attr.Mode&syscall.S_IFMT == syscall.S_IFREG && in.attr.Mode&0o111 != 0
	in.mu.Unlock()
	if !executable {
		return nil
	}
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	var grant uint64
	var known bool
	if _, err := c.leases.ensure(ctx, in, need{mode: server.Write}, func() { grant, known = in.hold.Seq(), in.open.notRunning }); err != nil || known {
		return err
	}
	r, _, err := session.Ask[server.RunningReply](ctx, c.sess, server.MethodRunning, func(k server.Caller) any {
		return server.RunningRequest{Caller: k, Ino: ino}
	})
	switch {
	case r.Running:
		return syscall.ETXTBSY
	case errs.Has(err, errs.NotSupported): // the leader runs release 0.5
	case errs.Has(err, errs.NotFound), errs.Has(err, errs.Permission), errs.Has(err, errs.Unauthorized):
		return nil // the leader judges the committed state, and the change itself is judged later
	case err != nil:
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.open.notRunning = in.hold.Seq() == grant
	return nil
}

// onRuns tells the leader whether a program on this node runs a file.
func (ht *handleTable) onRuns(ctx context.Context, _ ids.Node, req []byte) (any, error) {
	q, err := decode[server.RunningRequest](req)
	if err != nil {
		return nil, err
	}
	for end := clock.Now().Add(exitLag); ; {
		runs := q.Ino != 0 && slices.ContainsFunc(ht.appendFiles(nil, q.Ino), func(h Handle) bool { return h.Flags&vfs.OpenExec != 0 })
		if !runs || !clock.Now().Before(end) || !clock.Sleep(ctx, exitPoll) {
			return server.RunningReply{Running: runs}, nil
		}
	}
}
