package server

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A kernel keeps the writers of a file and the programs that run it apart, but does not know those of other nodes. Before a client
// starts a program or writes one, it therefore asks the leader, which asks the sessions that have the file open. Mostly there
// is none, and the grant of the lease has said so.

const (
	MethodRunning = "vice.running"  // RunningRequest -> RunningReply: whether another session runs the file, or writes it
	MethodRuns    = "venus.running" // RunningRequest -> RunningReply: whether this one does

	// runningLimit is how long the leader waits for an opener. One that is silent counts as neither running nor writing the file.
	runningLimit = 2 * time.Second
)

// RunningRequest asks whether a file is being executed, or with Writers, whether it is open for writing.
type RunningRequest struct {
	Caller
	Ino     ids.Inode `cbor:"3,keyasint"`
	Writers bool      `cbor:"4,keyasint,omitempty"`
}

// RunningReply answers it.
type RunningReply struct {
	Found bool `cbor:"1,keyasint,omitempty"`
}

// programs finds out which files the sessions run or write.
type programs struct {
	*tenure
	sessions *sessionTable
	leases   *leaseManager
	asClient func(*session) (*request, error)
}

// noteAlone sets Grant.Alone for a regular file.
func (p *programs) noteAlone(s ids.Session, g *Grant, a *meta.Attr) {
	g.Alone = g.Mode != None && a.Mode&syscall.S_IFMT == syscall.S_IFREG && len(p.openElsewhere(s, []ids.Inode{g.Ino})) == 0
}

// openElsewhere returns those of the inodes that a session other than s has open.
func (p *programs) openElsewhere(s ids.Session, inos []ids.Inode) (open []ids.Inode) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, ino := range inos {
		if slices.ContainsFunc(p.leases.Openers(ino), func(o ids.Session) bool { return o != s }) {
			open = append(open, ino)
		}
	}
	return open
}

// find returns one of the files that a session other than s runs, or else has open for writing; 0 if there is none.
// It knows all such sessions once their leases have been recalled, because each recall reports an open file.
func (p *programs) find(ctx context.Context, s ids.Session, inos []ids.Inode, writers bool) ids.Inode {
	ctx, cancel := context.WithTimeout(ctx, runningLimit)
	defer cancel()
	var wg sync.WaitGroup
	var found atomic.Uint64
	p.mu.Lock()
	for _, ino := range inos {
		for _, id := range p.leases.Openers(ino) {
			ss := p.sessions.get(id)
			if id == s || ss == nil || ss.away {
				continue
			}
			node, question := ss.node, RunningRequest{p.callerFor(id), ino, writers}
			wg.Go(func() {
				var r RunningReply
				if _, err := p.cfg.Peers.Call(ctx, node, MethodRuns, question, nil, &r); err == nil && r.Found && p.permits(ctx, ss, ino, rightOf(writers)) {
					found.Store(uint64(ino))
					cancel()
				}
			})
		}
	}
	p.mu.Unlock()
	wg.Wait()
	return ids.Inode(found.Load())
}

// spare refuses a commit of session s that would overwrite a running program. Its operations have passed no open that
// could have been refused. They are ops, and those that a transaction has staged. The caller has claimed their inos.
func (p *programs) spare(ctx context.Context, s ids.Session, inos []ids.Inode, ops []meta.Op, staged *meta.TxID) error {
	open := map[ids.Inode]bool{}
	for _, ino := range p.openElsewhere(s, inos) {
		if a, err := p.cfg.State.GetAttr(ino); err == nil && IsProgram(&a) {
			open[ino] = true
		}
	}
	if len(open) == 0 {
		return nil
	}
	var overwritten []ids.Inode
	note := func(ops []meta.Op) {
		for i := range ops {
			if op := &ops[i]; open[op.Ino] && (op.Kind == meta.OpWrite || op.Kind == meta.OpPunch || op.Kind == meta.OpSetAttr && op.Mask&meta.SetSize != 0) {
				open[op.Ino], overwritten = false, append(overwritten, op.Ino)
			}
		}
	}
	if note(ops); staged != nil {
		if _, err := read(p.cfg.State, func(v meta.View) (Empty, error) { return Empty{}, v.TxChunks(*staged, note) }); err != nil {
			return err
		}
	}
	if ino := p.find(ctx, s, overwritten, false); ino != 0 {
		return errs.E(errs.LockHeld, "", "", "it would overwrite a running program (inode %d)", ino.Shown()).
			WithRemedy("end the program, or replace its file by renaming")
	}
	if ctx.Err() != nil {
		return errs.E(errs.Timeout, "", "", "the nodes have not said in time which programs they run")
	}
	return nil
}

// IsProgram reports whether a file can be running.
func IsProgram(a *meta.Attr) bool {
	return a.Mode&syscall.S_IFMT == syscall.S_IFREG && a.Mode&0o111 != 0 && a.Size > 0
}

// rightOf returns the permission that a writer needs, or else that of a program.
func rightOf(writer bool) uint32 {
	if writer {
		return meta.MayWrite
	}
	return meta.MayExec
}

// permits keeps the user of a client node from blocking others by a use of a file to which the user has no right.
func (p *programs) permits(ctx context.Context, ss *session, ino ids.Inode, right uint32) bool {
	if ss.client == nil {
		return true
	}
	r, err := p.asClient(ss)
	return err == nil && r.check(ctx, ino, right) == nil
}

// running answers a client that has just had the lease for its own use of the file.
func (s *Server) running(ctx context.Context, from ids.Node, q *RunningRequest) (RunningReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return RunningReply{}, err
	}
	return RunningReply{l.programs.find(ctx, q.Session, []ids.Inode{q.Ino}, q.Writers) != 0}, nil
}

// running answers a client node's user only about a file that the user may use in the opposite way.
func (r *request) running(ctx context.Context, q *RunningRequest) (RunningReply, error) {
	if err := r.check(ctx, q.Ino, rightOf(!q.Writers)); err != nil {
		return RunningReply{}, err
	}
	return r.s.running(ctx, r.who.Node, q)
}
