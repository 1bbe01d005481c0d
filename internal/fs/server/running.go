package server

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A kernel refuses to write a program that it runs, but does not know what other nodes run. Before a client writes an
// executable file, it therefore asks the leader, which asks the sessions that have the file open. Starting a program costs nothing.

const (
	MethodRunning = "vice.running"  // RunningRequest -> RunningReply: whether another session runs the file
	MethodRuns    = "venus.running" // RunningRequest -> RunningReply: whether this one does

	// runningLimit is how long the leader waits for an opener. One that is silent counts as not running the file.
	runningLimit = 2 * time.Second
)

// RunningRequest asks whether a file is being executed.
type RunningRequest struct {
	Caller
	Ino ids.Inode `cbor:"3,keyasint"`
}

// RunningReply answers it.
type RunningReply struct {
	Running bool `cbor:"1,keyasint,omitempty"`
}

// running knows all openers if the caller has just had the file's write lease, because each recall reports them.
func (s *Server) running(ctx context.Context, from ids.Node, q *RunningRequest) (RunningReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return RunningReply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, runningLimit)
	defer cancel()
	var wg sync.WaitGroup
	var running atomic.Bool
	l.mu.Lock()
	for _, id := range l.leases.Openers(q.Ino) {
		ss := l.sessions.get(id)
		if id == q.Session || ss == nil || ss.away {
			continue
		}
		node, question := ss.node, RunningRequest{l.callerFor(id), q.Ino}
		wg.Go(func() {
			var r RunningReply
			if _, err := s.cfg.Peers.Call(ctx, node, MethodRuns, question, nil, &r); err == nil && r.Running && l.mayRun(ctx, ss, q.Ino) {
				running.Store(true)
				cancel()
			}
		})
	}
	l.mu.Unlock()
	wg.Wait()
	return RunningReply{running.Load()}, nil
}

// mayRun keeps the user of a client node from blocking the writers of a file that the user may only read.
func (l *leadership) mayRun(ctx context.Context, ss *session, ino ids.Inode) bool {
	if ss.client == nil {
		return true
	}
	r, err := l.asClient(ss)
	return err == nil && r.check(ctx, ino, meta.MayExec) == nil
}

// running answers a client node's user only about a file that the user may write.
func (r *request) running(ctx context.Context, q *RunningRequest) (RunningReply, error) {
	if err := r.check(ctx, q.Ino, meta.MayWrite); err != nil {
		return RunningReply{}, err
	}
	return r.s.running(ctx, r.who.Node, q)
}
