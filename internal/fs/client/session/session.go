package session

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/inodestate"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// openLimit bounds one attempt to open a session.
	openLimit = 10 * time.Second
	// openAgain is the pause within that attempt while there is no leader.
	openAgain = 50 * time.Millisecond
	// renewLimit bounds one renewal.
	renewLimit = time.Second
	// renewAgain is the pause after a failed renewal or a failed attempt to open a session.
	renewAgain = 100 * time.Millisecond
	// recheckEvery is how often a request that waits for a session checks whether it should give up.
	recheckEvery = 50 * time.Millisecond
)

// Peers calls other nodes.
type Peers interface {
	Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error)
}

// Config configures a Session.
type Config struct {
	Group   ids.Group
	Peers   Peers
	Members func() []ids.Node // nodes that may know the leader, nearest first
	Storing func() bool       // reports whether blocks can be stored; resumption waits for it. May be nil.
	Rests   bool              // whether Rest may release the session
	Woke    func()            // is called when an operation has ended a rest. May be nil.
	Renewer *Renewer          // the node's
	Slot    *fusefs.Slot      // outlives the process
	Log     *slog.Logger

	Patience func() time.Duration // see opctx.Policy
}

// Hooks connect a Session to the state that depends on it. All are required.
type Hooks struct {
	// Opened runs in its own goroutine when a new session has opened.
	Opened func(context.Context)
	// Expired runs in its own goroutine when the session falls into doubt. It invalidates the kernel's
	// pages, because mapped pages are used without a request.
	Expired func()
	// Lost withdraws the pending changes of a lost session. It must not wait for requests, and calls done
	// when nothing of that session is cached any more.
	Lost func(old State, why string, done func())
	// Changed is called when the session's ID changes. It runs under the session's mutex.
	Changed func()
	// Resumed is called when the leader has confirmed the previous process's session. It must not block.
	Resumed func(State)
	// StoreAgain stores the blocks of operations that the log refused as too old. It returns Collections
	// as of before it stored them.
	StoreAgain func(context.Context, State, []meta.Op) (uint64, error)
	// Fenced stops the changes of fenced jobs. No session opens until it has succeeded.
	Fenced func(meta.Fences) error
	// MayOpen is called before a session is requested, and again before it is used. After an error it is not.
	MayOpen func() error
	// Returned drops the leases and changes that a session has lost while it was away, or calls Lose.
	Returned func(State, *server.TakeoverRequest) error
	// Vet precedes each attempt of Apply. It blanks refused operations among those that come from the journal, and
	// fails if the caller is refused. VetCommit precedes each attempt of Commit.
	Vet       func(req vfs.Request, first State, flushed, own []meta.Op) error
	VetCommit func(first State, ops []meta.Op) error
	// Replaces returns server.Caller.Replaces for a thread, and Reserved is told of each refusal of class Reserved.
	Replaces func(thread uint32) ids.Job
	Reserved func(thread uint32, why error)
}

// State identifies a session and the leader that its leases come from. A grant is accepted only if the
// State has not changed since it was requested.
type State struct {
	ID    ids.Session // 0 if there is no session
	Term  uint64
	Epoch uint64
	// Losses counts the refusals that have harmed programs which continue.
	Losses uint64

	takeovers uint64 // a leader can take the session over more than once in a term
}

// Session is a node's succession of sessions with one volume.
type Session struct {
	opctx.Policy // of the volume's operations

	cfg   Config
	hooks Hooks

	leader  atomic.Uint64 // the last known leader; a hint
	expires atomic.Int64  // the clock.Instant at which the session ends on this node
	parted  atomic.Int64  // the clock.Instant since which a session has been needed and missing, or 0
	missed  atomic.Int64  // the process's running time since then, in nanoseconds
	users   atomic.Int64  // operations in progress, if cfg.Rests

	resting   atomic.Bool // no session is needed
	stopped   atomic.Bool
	gone      atomic.Bool // the volume was deleted
	resuming  atomic.Bool // the session is the previous process's, and may have ended
	replaying atomic.Bool // see BeginReplay

	steps       atomic.Uint64 // see server.RenewRequest
	collections atomic.Uint64 // the volume's last garbage collection, as last reported
	stored      atomic.Uint64 // collections when the current flush began to store blocks; see meta.Command.Stored
	relocations atomic.Uint64 // the volume's compactions, as last reported
	packingLags atomic.Bool   // the last reply to Apply lacked Packing

	losses atomic.Uint64 // see State

	refusedSince, refusedAt atomic.Int64 // the clock.Instants of the first and last of the recent refusals of class Reserved

	txProgress atomic.Uint64  // see server.RenewReply
	commit     opctx.Progress // steps when that has changed

	mu       sync.Mutex
	state    State
	changed  chan struct{} // closed and replaced when waiters should look again
	losing   bool          // Hooks.Lost has not finished
	doubted  chan struct{} // set while in doubt; closed when Hooks.Expired has returned
	seq      uint64        // the last sequence number used
	inFlight map[uint64]struct{}
	refusal  server.Refusal // until the leader has accepted it
}

// New returns a Session that opens a session when it runs.
func New(cfg Config) *Session {
	s := &Session{cfg: cfg, changed: make(chan struct{}), inFlight: map[uint64]struct{}{}}
	s.Policy = opctx.Policy{Patience: s.patience, Outage: func() bool { return !s.Alive() }}
	return s
}

func (s *Session) patience() time.Duration {
	if s.cfg.Patience == nil || s.Stopped() {
		return 0
	}
	return s.cfg.Patience()
}

// Stopped reports whether Run has ended for another cause than ErrResting, so that the session is never renewed again.
func (s *Session) Stopped() bool { return s.stopped.Load() }

// SetHooks must be called once, before any other method.
func (s *Session) SetHooks(h Hooks) { s.hooks = h }

// Run opens a session, renews it and replaces it when it is lost, until ctx ends.
func (s *Session) Run(ctx context.Context) {
	var opened sync.WaitGroup
	defer opened.Wait()
	defer func() { s.stopped.Store(context.Cause(ctx) != ErrResting) }()
	for ctx.Err() == nil {
		s.mu.Lock()
		wait, changed := s.losing || s.resting.Load() || s.gone.Load(), s.changed
		s.mu.Unlock()
		if wait {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		if s.ID() == 0 {
			s.parted.CompareAndSwap(0, int64(clock.Now()))
			if err := s.open(ctx); err != nil {
				s.cfg.Log.Debug("no session yet", "err", err)
				clock.Sleep(ctx, renewAgain)
			} else {
				opened.Go(func() { s.hooks.Opened(ctx) })
			}
			continue
		}
		st, valid := s.Current()
		if s.resuming.Load() {
			s.resume(ctx, st)
			continue
		}
		if !valid {
			s.doubt()
		}
		err := s.Renew(ctx, st)
		if errs.Has(err, errs.Stale) {
			s.Lose(st.Epoch, err.Error())
			continue
		}
		if leader := ids.Node(s.leader.Load()); err == nil && leader != 0 && s.Alive() {
			s.cfg.Renewer.keep(ctx, s, st, leader)
			continue
		}
		next := renewAgain
		if left := s.Expires().Sub(clock.Now()); left > 0 {
			next = min(next, left)
		}
		clock.Sleep(ctx, next)
	}
}

// open asks for a session until a leader answers.
func (s *Session) open(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openLimit)
	defer cancel()
	nonce := rand.Uint64()
	var r server.OpenReply
	var sent clock.Instant
	for heard := uint64(0); ; { // the session counts from the attempt that succeeds
		if err := s.hooks.MayOpen(); err != nil {
			return err
		}
		sent, r = clock.Now(), server.OpenReply{}
		err := s.call(ctx, server.MethodOpen, server.OpenRequest{Caller: server.Caller{Group: s.cfg.Group}, Nonce: nonce, Heard: heard}, &r)
		if err == nil && r.Fences != nil {
			if err = s.hooks.Fenced(*r.Fences); err == nil {
				heard = r.Fences.Index
				continue
			}
		}
		if err == nil {
			break
		}
		if !Retryable(err) || ctx.Err() != nil {
			return err
		}
		clock.Sleep(ctx, openAgain)
	}
	if err := s.hooks.MayOpen(); err != nil {
		return err
	}
	if clock.Now().Sub(sent) > server.ClientTerm {
		return errs.E(errs.Timeout, "open session", "", "the reply took longer than the session timeout")
	}
	s.mu.Lock()
	s.seq, s.doubted, s.refusal = 0, nil, server.Refusal{}
	s.collections.Store(r.Collections)
	s.set(State{ID: r.Session, Term: r.Term, Epoch: s.state.Epoch, Losses: s.Losses()})
	clear(s.inFlight)
	s.expires.Store(int64(sent.Add(server.ClientTerm)))
	s.parted.Store(0)
	s.wake()
	s.mu.Unlock()
	s.cfg.Log.Info("session opened", "session", uint64(r.Session), "term", r.Term)
	return nil
}

// Renew makes one attempt to extend the session st.
func (s *Session) Renew(ctx context.Context, st State) error {
	ctx, cancel := context.WithTimeout(ctx, renewLimit)
	defer cancel()
	sent := clock.Now()
	var r server.RenewReply
	if err := s.call(ctx, server.MethodRenew, s.renewal(st), &r); err != nil {
		return err
	}
	s.renewed(st, sent, &r)
	return nil
}

func (s *Session) renewal(st State) server.RenewRequest {
	return server.RenewRequest{Caller: s.Caller(st), Acked: s.Acked(), Steps: s.steps.Load()}
}

// renewed extends the session st, whose leader has confirmed a request that left at sent.
func (s *Session) renewed(st State, sent clock.Instant, r *server.RenewReply) {
	s.mu.Lock()
	if s.state.ID != st.ID {
		s.mu.Unlock()
		return
	}
	s.collections.Store(r.Collections)
	s.relocations.Store(r.Relocations)
	s.renewedAt(sent)
	if s.txProgress.Swap(r.TxProgress) != r.TxProgress {
		s.commit.Step()
	}
	if e := int64(sent.Add(server.ClientTerm)); e > s.expires.Load() {
		s.expires.Store(e)
	}
	doubted := s.doubted != nil && s.Alive()
	if doubted {
		s.doubted = nil
		s.wake()
	}
	s.mu.Unlock()
	if doubted {
		s.cfg.Log.Info("session resumed", "session", uint64(st.ID), "after", clock.Now().Sub(clock.Instant(s.parted.Swap(0))).Round(time.Millisecond))
	}
}

// wake makes waiters look at the session again. The caller holds s.mu.
func (s *Session) wake() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// watch returns the state and a channel that the next change closes.
func (s *Session) watch() (State, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state, s.changed
}

// Current returns the state and whether the session is valid.
func (s *Session) Current() (st State, valid bool) {
	st, _ = s.watch()
	return st, st.ID != 0 && s.Alive()
}

// ID returns the session's ID, or 0 if there is none.
func (s *Session) ID() ids.Session { st, _ := s.watch(); return st.ID }

// Epoch returns the current epoch.
func (s *Session) Epoch() uint64 { st, _ := s.watch(); return st.Epoch }

// Ready reports whether there is a valid session.
func (s *Session) Ready() bool { _, valid := s.Current(); return valid }

// Standing returns the state, and the facts that decide whether an inode may be used.
func (s *Session) Standing() (State, inodestate.Session) {
	st, valid := s.Current()
	return st, inodestate.Session{Epoch: st.Epoch, Open: st.ID != 0, Sure: valid, Resuming: s.resuming.Load()}
}

// Expires returns when the session ends on this node unless it is renewed.
func (s *Session) Expires() clock.Instant { return clock.Instant(s.expires.Load()) }

// Alive reports whether that time has not come.
func (s *Session) Alive() bool { return clock.Now() < s.Expires() }

// PackingLags reports whether the leader does not keep up with inline data, as when it cannot store blocks.
func (s *Session) PackingLags() bool { return s.packingLags.Load() }

// Relocations returns a counter that grows when compaction has moved content of the volume.
func (s *Session) Relocations() uint64 { return s.relocations.Load() }

// Await waits for a valid session. Nothing has been done yet, so even an uninterruptible operation gives
// up when its caller does: a killed program has to exit before a lost session is replaced.
func (s *Session) Await(ctx context.Context) (State, error) {
	for {
		st, changed := s.watch()
		if st.ID != 0 && s.Alive() && !s.replaying.Load() {
			return st, nil
		}
		if s.gone.Load() {
			return State{}, s.GoneError()
		}
		if err := s.wait(ctx, changed, opctx.Interrupted(ctx)); err != nil {
			return State{}, err
		}
	}
}

// AwaitSame waits until the session first is valid, possibly in a later term. It fails at once if that
// session is lost, because the recovery waits for some of its callers.
func (s *Session) AwaitSame(ctx context.Context, first State) (State, error) {
	return s.AwaitSameUnless(ctx, first, func() bool { return false })
}

// AwaitSameUnless also fails soon after lost has become true.
func (s *Session) AwaitSameUnless(ctx context.Context, first State, lost func() bool) (State, error) {
	for {
		st, changed := s.watch()
		switch {
		case st.ID != first.ID || st.ID == 0:
			return st, LostError()
		case s.Alive():
			return st, nil
		case lost():
			return st, LostError()
		}
		if err := s.wait(ctx, changed, nil); err != nil {
			return st, err
		}
	}
}

// wait is one round of waiting for a valid session.
func (s *Session) wait(ctx context.Context, changed, interrupted <-chan struct{}) error {
	if isRefused(ctx) {
		return LostError()
	}
	if s.Futile() && opctx.IsReadOnly(ctx) && !opctx.Program(ctx).Paused() {
		return errs.E(errs.Timeout, "", "", "no session with the volume's leader for a long time: too few storage nodes respond")
	}
	select {
	case <-changed:
	case <-time.After(recheckEvery):
	case <-interrupted:
		return errs.E(errs.Interrupted, "", "", "interrupted")
	case <-ctx.Done():
		return opctx.Err(ctx, "no session with the volume's leader: too few storage nodes respond")
	}
	return nil
}

// WithEpoch returns a context that also ends when the epoch does. Requests that the recovery from a lost
// session waits for must use it.
func (s *Session) WithEpoch(ctx context.Context, epoch uint64) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	st, changed := s.watch()
	go func() {
		for ; st.Epoch == epoch; st, changed = s.watch() {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
		cancel()
	}()
	return ctx, cancel
}

// While calls f if id is the current session, which it stays until f returns, and reports whether it did.
// f runs under the session's mutex.
func (s *Session) While(id ids.Session, f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state.ID != id {
		return false
	}
	f()
	return true
}
