package session

import (
	"context"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The words of Config.Slot. The first holds the slot's kind.
const (
	SlotGroup = 1 + iota
	slotID
	slotTerm
	slotSeq    // the last sequence number used
	SlotLostAt // when changes were last lost; the client maintains it
	SlotLosing // not 0 during the recovery from a lost session
	SlotGone   // not 0 if the volume was deleted; the client maintains it
)

// The values of vfs.Progress.Step that are not the ID of the session in which the request was sent.
const (
	// StepLocal means that the change was made in the cache. Detail is its position in the journal.
	StepLocal = ^uint64(iota)
	// StepLost replaces StepLocal when that change is lost with its session.
	StepLost
)

// seqShift is the position of the sequence number in vfs.Progress.Detail. The number of operations is below it.
const seqShift = 16

// set changes the state and saves it. The caller holds s.mu.
func (s *Session) set(st State) {
	s.state = st
	slot := s.cfg.Slot
	if slot[slotID].Load() == uint64(st.ID) {
		slot[slotTerm].Store(st.Term)
		return
	}
	s.hooks.Changed()
	slot[slotID].Store(0) // neither session has leases now
	slot[SlotLosing].Store(0)
	slot[slotTerm].Store(st.Term)
	slot[slotSeq].Store(s.seq)
	slot[slotID].Store(uint64(st.ID))
}

// Saved returns the previous process's session, and whether that process was giving it up.
func (s *Session) Saved() (id ids.Session, losing bool) {
	id = ids.Session(s.cfg.Slot[slotID].Load())
	return id, id != 0 && s.cfg.Slot[SlotLosing].Load() != 0
}

// Restore adopts the previous process's session, before Run. Unless resume is set, the caller must Lose it.
func (s *Session) Restore(resume bool) {
	slot := s.cfg.Slot
	s.state = State{ID: ids.Session(slot[slotID].Load()), Term: slot[slotTerm].Load()}
	s.seq = slot[slotSeq].Load()
	s.resuming.Store(s.state.ID != 0 && resume)
}

// Adopt makes the leader remember the result of a request that the previous process has sent, until ack is
// called or the request is sent again and answered.
func (s *Session) Adopt(seq uint64) (ack func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seq = max(s.seq, seq)
	s.inFlight[seq] = struct{}{}
	id := s.state.ID
	return func() { s.While(id, func() { delete(s.inFlight, seq) }) }
}

// BeginReplay makes requests wait, until EndReplay or the loss of the session, for the previous process's
// name changes to be flushed. It is called before Run.
func (s *Session) BeginReplay() { s.replaying.Store(true) }

// Replaying reports whether requests wait for that.
func (s *Session) Replaying() bool { return s.replaying.Load() }

// EndReplay lets them proceed.
func (s *Session) EndReplay() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replaying.Store(false)
	s.wake()
}

// resume asks whether the leader still has the previous process's session. If it has, all leases of that
// session are in force, because conflicting requests have waited.
func (s *Session) resume(ctx context.Context, st State) {
	rctx, cancel := context.WithTimeout(ctx, renewLimit)
	defer cancel()
	sent := clock.Now()
	var r server.RenewReply
	err := s.call(rctx, server.MethodRenew, server.RenewRequest{Caller: s.Caller(st)}, &r)
	if err != nil && !errs.Has(err, errs.Stale) {
		clock.Sleep(ctx, renewAgain)
		return
	}
	if err == nil && s.cfg.Storing != nil && !s.cfg.Storing() {
		clock.Sleep(ctx, RetryFirst)
		return
	}
	s.mu.Lock()
	if s.state != st { // a new leader has taken over meanwhile
		s.mu.Unlock()
		return
	}
	if err == nil && r.Term != st.Term { // that leader has not asked for this node's leases
		err = errs.E(errs.Stale, "renew", "", "this node has not seen term %d", r.Term)
	}
	if err != nil {
		s.mu.Unlock()
		s.Lose(st.Epoch, "the daemon was killed, and not back in time: "+err.Error())
		return
	}
	s.expires.Store(int64(sent.Add(server.ClientTerm)))
	s.collections.Store(r.Collections)
	s.renewedAt(sent)
	s.resuming.Store(false)
	s.wake()
	s.mu.Unlock()
	s.hooks.Resumed(st)
}

// Sent describes a request with an unknown outcome. Under the same sequence number the leader executes it
// only once.
type Sent struct {
	Seq     uint64 // 0 if it was not sent
	Ops     int
	Session ids.Session
}

// Progress encodes a for the request's record.
func (a Sent) Progress() vfs.Progress {
	return vfs.Progress{Step: uint64(a.Session), Detail: a.Seq<<seqShift | uint64(a.Ops)}
}

// SentOf is the inverse of Progress.
func SentOf(p vfs.Progress) Sent {
	return Sent{p.Detail >> seqShift, int(p.Detail & (1<<seqShift - 1)), ids.Session(p.Step)}
}

// Repeat returns the operations that repeat op: it follows as many others as the first time, which do nothing.
func (a Sent) Repeat(op meta.Op) []meta.Op {
	ops := make([]meta.Op, a.Ops)
	for i := range ops {
		ops[i] = meta.Op{Kind: meta.OpDrop}
	}
	ops[len(ops)-1] = op
	return ops
}

// SentBefore returns how the previous process has sent a request to the leader, if it has.
func (s *Session) SentBefore(ctx context.Context, req vfs.Request) (Sent, error) {
	p := req.Recorded()
	if p.Step == 0 || p.Step == StepLocal {
		return Sent{}, nil
	}
	st, err := s.Await(ctx)
	if err == nil && uint64(st.ID) != p.Step {
		err = UnknownOutcome()
	}
	return SentOf(p), err
}

// DoneBefore reports whether the previous process has executed a request in its cache.
func (s *Session) DoneBefore(ctx context.Context, req vfs.Request) (bool, error) {
	step := req.Recorded().Step
	if step == StepLost {
		return false, UnknownOutcome()
	}
	if step != StepLocal {
		return false, nil
	}
	if _, err := s.Await(ctx); err != nil {
		return false, err
	}
	if s.Epoch() != 0 { // that session has ended, and may have flushed the change first
		return false, UnknownOutcome()
	}
	return true, nil
}

// UnknownOutcome returns the error of a request that the previous process may have executed.
func UnknownOutcome() error {
	return errs.E(errs.IO, "", "", "the daemon was killed during the operation, which may or may not have taken effect")
}
