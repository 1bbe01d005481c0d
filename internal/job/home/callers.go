package home

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// ErrCallerAway, as the cause of the end of Home.Run's context, says that the caller may reattach. A command with
// patience then continues, and its streams are left open.
var ErrCallerAway = errors.New("the connection to the caller was lost")

// maxAbsent bounds the entries of one user that callers keeps without a request. Further ones are forgotten.
const maxAbsent = 4096

// callers knows which attached jobs still have a caller. A node asks when it has lost contact, so that an abandoned
// job does not run until its lease ends.
type callers struct {
	daemon uint64 // distinguishes this daemon from its predecessors

	mu     sync.Mutex // guards what follows, and the entries
	jobs   map[ownedJob]*callerEntry
	absent map[uint32]int
}

// ownedJob includes the user, because a caller that reattaches can name any job.
type ownedJob struct {
	job ids.Job
	uid uint32
}

type callerEntry struct {
	cancel context.CancelCauseFunc
	expiry *time.Timer // set when the request has ended
	gaveUp bool
}

// attend registers a request for a job until leave is called. It displaces an earlier one, whose connection the
// caller has lost.
func (c *callers) attend(ctx context.Context, r *run) (_ context.Context, leave func()) {
	if r.patience == 0 {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	key, e, reattached := ownedJob{r.l.Job, r.l.UID}, &callerEntry{cancel: cancel}, r.ask.Again != nil
	c.mu.Lock()
	defer c.mu.Unlock()
	if before := c.jobs[key]; before != nil {
		before.cancel(ErrCallerAway)
		c.forget(key, before)
	}
	c.jobs[key] = e
	return ctx, func() {
		defer cancel(nil)
		c.mu.Lock()
		defer c.mu.Unlock()
		// Without an entry, this daemon's jobs count as abandoned, but those of an earlier one may not.
		e.gaveUp = !r.callerAway(ctx) || !r.committed
		if c.jobs[key] != e || e.gaveUp && !reattached || c.absent[key.uid] >= maxAbsent {
			c.forget(key, e)
			return
		}
		c.absent[key.uid]++
		e.expiry = time.AfterFunc(jobapi.GiveUpAfter(r.patience), func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.forget(key, e)
		})
	}
}

// forget removes an entry unless it has been replaced. c.mu is held.
func (c *callers) forget(key ownedJob, e *callerEntry) {
	if c.jobs[key] != e {
		return
	}
	if delete(c.jobs, key); e.expiry != nil {
		e.expiry.Stop()
		c.absent[key.uid]--
	}
}

// abandoned reports whether a job's caller has certainly given it up.
func (c *callers) abandoned(q *proto.AbandonedReq) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch e := c.jobs[ownedJob{q.Job, q.UID}]; {
	case e != nil:
		return e.gaveUp
	case q.Caller.Daemon == c.daemon:
		return true
	case q.Caller.Born == 0: // it is on a client
		return false
	}
	stat := procinfo.StatOf(q.Caller.PID) // a stopped or frozen caller reattaches when it continues
	return stat.Born != q.Caller.Born || stat.State == 'Z'
}

func (c *callers) handleAbandoned(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q proto.AbandonedReq
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	return c.abandoned(&q), nil, nil
}

// describeCaller returns what a job keeps about its caller.
func (r *run) describeCaller(peer socket.Cred) *jobstate.Caller {
	c := &jobstate.Caller{Daemon: r.h.callers.daemon}
	if peer.Client == 0 {
		c.PID, c.Born = peer.PID, procinfo.StatOf(peer.PID).Born
	}
	r.h.cfg.Here.BindCaller(c, r.l.Parent)
	return c
}

// callerAway reports whether the request has ended, but not its command.
func (r *run) callerAway(ctx context.Context) bool {
	return r.patience > 0 && context.Cause(ctx) == ErrCallerAway
}
