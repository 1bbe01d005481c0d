package session

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// whereLimit bounds asking one member for the leader.
	whereLimit = 500 * time.Millisecond
	// RetryFirst is the first pause before a failed request is repeated.
	RetryFirst = 5 * time.Millisecond
	// RetryMost is the limit up to which that pause doubles.
	RetryMost = 200 * time.Millisecond
)

// Retryable reports whether another attempt, possibly at another node, may succeed.
func Retryable(err error) bool {
	return errs.Transient(err) || errs.Has(err, errs.Busy) || errs.Has(err, errs.Reserved)
}

// Caller returns the header of a request under st.
func (s *Session) Caller(st State) server.Caller {
	return server.Caller{Group: s.cfg.Group, Session: st.ID, Term: st.Term}
}

// call makes one attempt at the presumed leader.
func (s *Session) call(ctx context.Context, method string, req, resp any) error {
	n := ids.Node(s.leader.Load())
	if n == 0 {
		if n = s.findLeader(ctx); n == 0 {
			return errs.E(errs.NoQuorum, method, "", "no node knows the volume's leader")
		}
		s.leader.Store(uint64(n))
	}
	defer s.FollowCommit(ctx)()
	_, err := s.cfg.Peers.Call(ctx, n, method, req, nil, resp)
	if errs.Has(err, errs.Reserved) {
		s.noteReserved(ctx, err)
	} else if err != nil && (Retryable(err) || errs.Has(err, errs.Unauthorized)) { // another node may lead
		s.leader.CompareAndSwap(uint64(n), 0)
	}
	return err
}

// FollowCommit counts the progress of a transaction's long commit in this volume as progress of ctx's operation, until end
// is called. It is for waits that such a commit can cause.
func (s *Session) FollowCommit(ctx context.Context) (end func()) { return s.commit.Extend(ctx) }

// findLeader asks the members for the leader, and returns 0 if none knows it.
func (s *Session) findLeader(ctx context.Context) ids.Node {
	for _, n := range s.cfg.Members() {
		ctx, cancel := context.WithTimeout(ctx, whereLimit)
		var r server.WhereReply
		_, err := s.cfg.Peers.Call(ctx, n, server.MethodWhere, server.Caller{Group: s.cfg.Group}, nil, &r)
		cancel()
		if err == nil && r.Leader != 0 {
			return r.Leader
		}
	}
	return 0
}

// Ask repeats a request until the leader that the session's leases come from has answered it, and returns
// the state under which it did. build creates the request for each attempt.
func Ask[R any](ctx context.Context, s *Session, method string, build func(server.Caller) any) (R, State, error) {
	return ask[R](ctx, s, method, build, Retryable)
}

// AskUnlessReserved is Ask that returns a refusal of class Reserved, after which the caller asks again.
func AskUnlessReserved[R any](ctx context.Context, s *Session, method string, build func(server.Caller) any) (R, State, error) {
	return ask[R](ctx, s, method, build, func(err error) bool { return Retryable(err) && !errs.Has(err, errs.Reserved) })
}

func ask[R any](ctx context.Context, s *Session, method string, build func(server.Caller) any, repeats func(error) bool) (R, State, error) {
	defer s.FollowCommit(ctx)() // also between the attempts
	for delay := backoff.New(RetryFirst, RetryMost); ; {
		var r R
		st, err := s.Await(ctx)
		if err != nil {
			return r, st, err
		}
		err = s.call(ctx, method, build(s.callerFor(ctx, st)), &r)
		if err == nil {
			if now, ok := s.Current(); ok && now == st {
				return r, st, nil
			}
			delay.Next()
			continue // the reply is outdated
		}
		if errs.Has(err, errs.Stale) {
			s.Lose(st.Epoch, err.Error())
			delay.Next()
			continue
		}
		if !repeats(err) {
			return r, st, err
		}
		if ctx.Err() != nil {
			return r, st, opctx.Err(ctx, err.Error())
		}
		delay.Wait(ctx)
	}
}

// Release returns leases that were not recalled. If it fails, the leader recalls them when it needs to.
func (s *Session) Release(st State, held ...server.Held) {
	s.release(server.ReleaseRequest{Caller: s.Caller(st), Leases: held})
}

// Downgrade is Release for write leases that the client keeps as read leases.
func (s *Session) Downgrade(st State, held []server.Held) {
	s.release(server.ReleaseRequest{Caller: s.Caller(st), Downgraded: held})
}

func (s *Session) release(q server.ReleaseRequest) {
	ctx, cancel := context.WithTimeout(context.Background(), opctx.Limit)
	defer cancel()
	if err := s.call(ctx, server.MethodRelease, q, &server.Empty{}); err != nil {
		s.cfg.Log.Debug("cannot return leases", "leases", len(q.Leases)+len(q.Downgraded), "err", err)
	}
}

// Options accompany the operations of Apply.
type Options struct {
	Relinquish []server.Held  // leases of the first state that the request releases
	Want       []ids.Inode    // directories on which a lease is wanted afterwards
	Keep       []ids.Inode    // directories whose write leases this node keeps
	Judged     *server.Judged // the inodes that the names must still lead to
	// Busy, if set with Keep, receives how the request was sent when Apply returns ErrBusy.
	Busy *Sent
	// Opened, if set, makes the created file open from the start. The leader keeps it for this node until
	// the function that Apply stores there is called.
	Opened *func()
	// Record marks the last operation as a program's request, which must not run twice. Apply records its
	// sequence number in the request, where the next process finds it.
	Record bool
	// Resent is how the operations were sent before, if they were.
	Resent Sent
	// Prompt makes the leader omit the last operation, and its result, rather than wait for leases. The log
	// decides that once for all attempts.
	Prompt bool
	// Local is set for operations that were already made in the cache, under write leases.
	Local *Sequence
	// Flush says that the operations are the journal's batch. With Prompt, all but the last are.
	Flush bool
}

// flushed returns the operations that come from the journal.
func (o *Options) flushed(ops []meta.Op) []meta.Op {
	switch {
	case o.Flush:
		return ops
	case o.Prompt:
		return ops[:len(ops)-1]
	}
	return nil
}

// Sequence holds the sequence number of local operations across calls of Apply, and keeps the leader from
// forgetting their results until Release.
type Sequence struct {
	Seq   uint64         // Apply assigns a number if it is 0
	Saved *atomic.Uint64 // receives Seq before the operations are sent
	// Inherited means that the previous process has sent them. The results may then be those of different
	// operations with the same effect.
	Inherited bool

	acks []func()
}

// Release lets the leader forget the results.
func (q *Sequence) Release() {
	for _, ack := range q.acks {
		ack()
	}
}

// ErrBusy means that the leader would have to wait for leases while this node keeps some.
var ErrBusy = errs.E(errs.Busy, "", "", "the file is in use on another node")

// Apply has the leader execute operations exactly once, and only in the session first, whose leases they
// rely on. The results hold whatever has become of the leader; leases in the reply hold only if fresh.
func (s *Session) Apply(ctx context.Context, req vfs.Request, first State, ops []meta.Op, o Options) (r server.ApplyReply, st State, fresh bool, err error) {
	ack := func() {}
	switch {
	case o.Local != nil:
		defer func() {
			if err == nil {
				o.Local.acks = append(o.Local.acks, ack)
			}
		}()
	case o.Record && o.Opened == nil: // until the reply, the next process may repeat the request
		defer func() { req.AfterReply(ack) }()
	case o.Opened == nil:
		defer func() { ack() }()
	default:
		defer func() { *o.Opened = ack }()
	}
	if st, err = s.AwaitSame(ctx, first); err != nil {
		return r, st, false, err
	}
	seq, err := s.number(first.ID, &o)
	if err != nil {
		return r, st, false, err
	}
	if o.Record {
		req.Record(Sent{seq, len(ops), first.ID}.Progress())
	}
	ack = sync.OnceFunc(func() { s.While(first.ID, func() { delete(s.inFlight, seq) }) })
	stored := s.stored.Load()   // of these operations; other parts of a flush have their own blocks
	defer s.FollowCommit(ctx)() // also between the attempts
	for delay := backoff.New(RetryFirst, RetryMost); ; {
		q := server.ApplyRequest{Caller: s.callerFor(ctx, st), Seq: seq, Acked: s.Acked(), Ops: ops, Open: o.Opened != nil, Judged: o.Judged, Prompt: o.Prompt, Own: o.Local != nil, Keep: o.Keep, Stored: stored}
		if st == first { // otherwise the leader does not know these leases
			q.Relinquish, q.Want = o.Relinquish, o.Want
		}
		r, q.At = server.ApplyReply{}, clock.Now()
		q.Inherited = o.Resent.Seq != 0 || o.Local != nil && o.Local.Inherited
		flushed := o.flushed(ops)
		if err = s.hooks.Vet(req, first, flushed, ops[len(flushed):]); err != nil {
			return r, st, false, err
		}
		if err = s.call(ctx, server.MethodApply, q, &r); err == nil {
			s.Step()
			s.packingLags.Store(!r.Packing)
			if r.Busy && o.Busy != nil {
				*o.Busy = Sent{seq, len(ops), first.ID}
				return r, st, false, ErrBusy
			}
			if n := len(r.Results); n != len(ops) && !(o.Prompt && n == len(ops)-1) && !(o.Local != nil && o.Local.Inherited) {
				return r, st, false, errs.E(errs.Corrupt, "apply", "", "%d results for %d operations", n, len(ops))
			}
			now, ok := s.Current()
			return r, st, ok && now == st && st == first, nil
		}
		if errs.Has(err, errs.BlockTooOld) {
			var since uint64
			if since, err = s.hooks.StoreAgain(ctx, st, ops); err == nil {
				stored = since
				delay.Next()
				continue
			}
		}
		if errs.Has(err, errs.Stale) {
			if o.Resent.Seq != 0 && s.Renew(ctx, st) == nil { // the leader has answered it and forgotten the result
				return r, st, false, UnknownOutcome()
			}
			s.Lose(st.Epoch, err.Error())
			return r, st, false, LostError()
		}
		if !Retryable(err) {
			return r, st, false, err
		}
		if ctx.Err() != nil {
			return r, st, false, opctx.Err(ctx, err.Error())
		}
		delay.Wait(ctx)
		if st, err = s.AwaitSame(ctx, first); err != nil {
			return r, st, false, err
		}
	}
}

// number returns the sequence number for a call of Apply, and marks it as in flight.
func (s *Session) number(id ids.Session, o *Options) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state.ID != id {
		return 0, LostError()
	}
	if o.Resent.Seq != 0 && o.Resent.Session != id {
		return 0, UnknownOutcome()
	}
	seq := o.Resent.Seq
	if o.Local != nil {
		seq = o.Local.Seq
	}
	if seq == 0 {
		s.seq++
		seq = s.seq
		s.cfg.Slot[slotSeq].Store(seq)
	}
	if o.Local != nil {
		o.Local.Seq = seq
		o.Local.Saved.Store(seq)
	}
	s.inFlight[seq] = struct{}{}
	return seq, nil
}

// Acked returns the sequence number below which the leader may forget all results.
func (s *Session) Acked() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.seq + 1
	for seq := range s.inFlight {
		a = min(a, seq)
	}
	return a
}

// InFlight returns the number of results that the leader must still remember.
func (s *Session) InFlight() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.inFlight)
}

// Step shows the leader that a flush is making progress, so that it waits longer for a recall.
func (s *Session) Step() { s.steps.Add(1) }

// Collections returns the number of the volume's last garbage collection, as last reported.
func (s *Session) Collections() uint64 { return s.collections.Load() }

// BeginStoring is called before a flush stores its blocks. Apply tells the log how old they can be.
func (s *Session) BeginStoring() { s.stored.Store(s.collections.Load()) }

// StoredSince follows BeginStoring for a block whose storing began earlier, when Collections had the given value.
func (s *Session) StoredSince(collections uint64) { s.stored.Store(min(s.stored.Load(), collections)) }
