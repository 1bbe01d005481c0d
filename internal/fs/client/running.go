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

// As on a local disk, a file is either executed or open for writing, and the later open fails with ETXTBSY. A kernel sees to
// that among its own programs. The client adds the other nodes, and the daemon's own writers. An open becomes visible
// before it looks for its rivals, so at least one of two concurrent ones finds the other.

const (
	// exitLag is how long the kernel may take to release the file of a program that has ended.
	exitLag = 200 * time.Millisecond
	// closeLag is the same for a file that a writer has closed. It is longer, because a start right after the close is common.
	closeLag = time.Second
	// releasePoll is how often a release is checked for.
	releasePoll = 10 * time.Millisecond
)

// runState is what an inode's opens know of their rivals.
type runState struct {
	// Opens that have no handle yet: of execve, and of the daemon for writing.
	starting, ownWriting int32
	// Opens for writing that have got their lease, and those of them that have ended. The others may yet be refused.
	begun, ended uint32

	notRunning bool // no other node has run the file since the write lease began
	notWritten bool // no other node has had it open for writing since the lease began
}

// granted takes what a grant says of other nodes.
func (r *runState) granted(g server.Grant) {
	r.notRunning = r.notRunning || g.Alone && g.Mode == server.Write
	r.notWritten = r.notWritten || g.Alone
}

// opening counts an open that has no handle yet up or down.
func (r *runState) opening(req vfs.Request, flags uint32, by int32) {
	if flags&vfs.OpenExec != 0 {
		r.starting += by
	} else if req.InProcess && flags&accMode != syscall.O_RDONLY {
		r.ownWriting += by
	}
}

// refuseRunning fails with ETXTBSY if a file that is about to be changed runs anywhere. The caller has obtained the write lease.
func (c *Client) refuseRunning(ctx context.Context, req vfs.Request, in *inode) error {
	in.mu.Lock()
	program := server.IsProgram(&in.attr)
	in.mu.Unlock()
	switch {
	case !program || req.Reentrant():
		return nil
	case req.InProcess && lasts(ctx, exitLag, func() bool { return c.handles.runs(in) }):
		return syscall.ETXTBSY
	}
	return c.askOthers(ctx, in, false, &in.open.run.notRunning)
}

// refuseWritten fails with ETXTBSY if a file that is about to be executed is open for writing anywhere.
func (c *Client) refuseWritten(ctx context.Context, in *inode) error {
	if lasts(ctx, closeLag, func() bool { return c.handles.daemonWrites(in) }) {
		return syscall.ETXTBSY
	}
	return c.askOthers(ctx, in, true, &in.open.run.notWritten)
}

// askOthers looks for other nodes that run a file, or for its writers, unless *none says that there are none. That
// answer lasts as long as the lease, which a new rival would recall.
func (c *Client) askOthers(ctx context.Context, in *inode, writers bool, none *bool) error {
	mode := server.Write
	if writers {
		mode = server.Read
	}
	in.mu.Lock()
	grant, leased, known := in.hold.Seq(), in.hold.Has(mode), *none
	in.mu.Unlock()
	if leased && known {
		return nil
	}
	r, _, err := session.Ask[server.RunningReply](ctx, c.sess, server.MethodRunning, func(k server.Caller) any {
		return server.RunningRequest{Caller: k, Ino: in.ino, Writers: writers}
	})
	switch {
	case r.Found:
		return syscall.ETXTBSY
	case errs.Has(err, errs.NotSupported): // the leader runs release 0.5
	case errs.Has(err, errs.NotFound), errs.Has(err, errs.Permission), errs.Has(err, errs.Unauthorized):
		return nil // the leader judges the committed state, and the access itself is judged later
	case err != nil:
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	*none = leased && in.hold.Has(mode) && in.hold.Seq() == grant
	return nil
}

// lasts reports whether a condition holds now, and still does after a while.
func lasts(ctx context.Context, d time.Duration, holds func() bool) bool {
	for end := clock.Now().Add(d); holds(); {
		if !clock.Now().Before(end) || !clock.Sleep(ctx, releasePoll) {
			return true
		}
	}
	return false
}

// runs reports whether a program on this node runs a file, or is being started from it.
func (ht *handleTable) runs(in *inode) bool {
	in.mu.Lock()
	starting, open := in.open.run.starting > 0, in.open.count > 0
	in.mu.Unlock()
	return starting || open && ht.has(in, func(flags uint64) bool { return flags&vfs.OpenExec != 0 })
}

// daemonWrites reports whether this process has a file open for writing, which the kernel does not know.
func (ht *handleTable) daemonWrites(in *inode) bool {
	in.mu.Lock()
	opening, writers := in.open.run.ownWriting > 0, in.hold.Pages.HasWriters()
	in.mu.Unlock()
	return opening || writers && ht.has(in, func(flags uint64) bool { return flags&handleInProcess != 0 && flags&accMode != syscall.O_RDONLY })
}

// has reports whether the saved flags of one of an inode's handles match.
func (ht *handleTable) has(in *inode, match func(flags uint64) bool) bool {
	ht.mu.Lock()
	defer ht.mu.Unlock()
	for _, h := range ht.byNumber {
		if h.in == in && match(h.slot[handleFlags].Load()) {
			return true
		}
	}
	return false
}

// onRuns tells the leader whether this node runs a file, or has it open for writing.
func (c *Client) onRuns(ctx context.Context, _ ids.Node, req []byte) (any, error) {
	q, err := decode[server.RunningRequest](req)
	if err != nil {
		return nil, err
	}
	in := c.inodes.awake(q.Ino)
	if in == nil {
		return server.RunningReply{}, nil
	} else if !q.Writers {
		return server.RunningReply{Found: lasts(ctx, exitLag, func() bool { return c.handles.runs(in) })}, nil
	}
	return server.RunningReply{Found: c.handles.staysWritten(ctx, in)}, nil
}

// staysWritten reports whether a file is open for writing. It awaits the opens in progress, but no later ones, because those find
// the asker's start and are refused.
func (ht *handleTable) staysWritten(ctx context.Context, in *inode) bool {
	in.mu.Lock()
	begun := in.open.run.begun
	in.mu.Unlock()
	return lasts(ctx, closeLag, func() bool {
		in.mu.Lock()
		opening, writers := int32(begun-in.open.run.ended) > 0, in.hold.Pages.HasWriters()
		in.mu.Unlock()
		return opening || writers && ht.has(in, func(flags uint64) bool { return flags&accMode != syscall.O_RDONLY })
	})
}

// Runs says that restored processes execute these files, which they have opened like any other. The inodes have the
// numbers that stat shows, and is reports whether a thread belongs to the processes.
func (t *Tree) Runs(programs []ids.Inode, is func(thread uint32) bool) {
	for _, c := range t.clients() {
		for _, h := range c.handles.all() {
			if !h.writes() && slices.Contains(programs, h.in.ino.Shown()) {
				h.markRunning(is)
			}
		}
	}
}

// markRunning adds the flag of execve to a handle's saved flags, if one of those threads has opened it.
func (h *handle) markRunning(is func(thread uint32) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.isOpenFile() && is(uint32(h.slot[handleOpener].Load())) {
		h.slot[handleFlags].Or(vfs.OpenExec)
	}
}
