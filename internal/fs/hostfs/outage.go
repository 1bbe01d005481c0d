package hostfs

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// A view survives a broken connection. The server keeps its open files and locks for the patience, and
// remembers the last change in each of the guest's slots, as in NFSv4.1, so that a resent one runs only once.

const (
	// maxSlots bounds a guest's concurrent changes.
	maxSlots = 1 << 16
	// closeAgain is the pause before a close is repeated.
	closeAgain = time.Second
)

// sequence identifies a change among its copies.
type sequence struct {
	Slot   uint32 `cbor:"1,keyasint,omitempty"`
	Number uint64 `cbor:"2,keyasint,omitempty"` // grows within the slot
	// Resent is the answer.Session that the guest knew when it sent the first copy; 0 in that copy.
	Resent uint64 `cbor:"3,keyasint,omitempty"`
}

// sequencer numbers a guest's changes.
type sequencer struct {
	mu    sync.Mutex
	slots uint32
	free  []sequence
}

func (s *sequencer) take() (q sequence) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.free) - 1; n >= 0 {
		q, s.free = s.free[n], s.free[:n]
	} else {
		q.Slot = s.slots
		s.slots++
	}
	q.Number++
	return q
}

func (s *sequencer) put(q sequence) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free = append(s.free, q)
}

// changes reports whether a second execution could fail, or undo a later request.
func (q *request) changes() bool { return !q.repeatable() || q.Op == opWrite || q.Op == opOpen }

// slow reports whether a request has failed because the other node or its disk is stalled.
func slow(err error) bool {
	if _, answered := err.(syscall.Errno); answered || err == nil {
		return false
	}
	return errs.Has(err, errs.Timeout) || errs.Has(err, errs.Busy) || errors.Is(err, context.DeadlineExceeded)
}

// closeThere closes a handle at its node, and keeps trying for as long as that node may hold it.
func (t *Tree) closeThere(n ids.Node, fh uint64) {
	defer t.openers.remove(fh)
	for end := time.Now().Add(giveUpAfter + t.cfg.Patience()); time.Now().Before(end); time.Sleep(closeAgain) {
		if _, _, err := t.call(context.Background(), n, request{Op: opClose, Handle: fh}, nil); err != syscall.EHOSTDOWN && !slow(err) {
			return
		}
	}
}

// execution is the last change in a slot.
type execution struct {
	number uint64
	done   chan struct{} // closed when a and err are set
	a      answer
	err    error
}

// answerOnce is answer that executes only the first copy of a change.
func (s *Server) answerOnce(ctx context.Context, g *guest, q *request, data []byte) (answer, []byte, error) {
	switch {
	case q.Seq.Number == 0:
		return s.answer(ctx, g, q, data)
	case q.Seq.Slot >= maxSlots || !q.changes():
		return answer{}, nil, syscall.EINVAL
	case q.Seq.Resent != 0 && q.Seq.Resent != g.session && !q.repeatable(): // its outcome is forgotten
		return answer{}, nil, syscall.EHOSTDOWN
	}
	s.mu.Lock()
	e := g.slots[q.Seq.Slot]
	first := e == nil || e.number < q.Seq.Number
	if first {
		e = &execution{number: q.Seq.Number, done: make(chan struct{})}
		g.slots[q.Seq.Slot] = e
	}
	s.mu.Unlock()
	if first {
		e.a, _, e.err = s.answer(context.WithoutCancel(ctx), g, q, data) // a later copy may fetch the result
		close(e.done)
	} else if e.number != q.Seq.Number { // nobody waits for it any more
		return answer{}, nil, syscall.ESTALE
	}
	select {
	case <-e.done:
		return e.a, nil, e.err
	case <-ctx.Done():
		return answer{}, nil, errUnfinished
	}
}

// errUnfinished is no outcome, so it must not reach the guest as one.
var errUnfinished = errs.E(errs.Timeout, "", "", "an earlier copy of the request is still running")

// holders lists the nodes that would lose something if their idle connections were closed.
func (s *Server) holders() (nodes []ids.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n, g := range s.guests {
		if len(g.held) > 0 || g.views.Load() {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// onPeer closes what a disconnected node has open, unless its views return in time.
func (s *Server) onPeer(n ids.Node, up bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.guests[n]
	if g == nil || up && g.absent == nil {
		return
	}
	drop := func() { delete(s.guests, n); s.leave(g) }
	wait := s.cfg.Patience()
	if !g.views.Load() || wait == 0 {
		drop()
		return
	}
	if up { // a view asks at once, so silence means that the node has restarted
		wait = 0
	}
	g.present()
	var timer *time.Timer
	timer = time.AfterFunc(wait+giveUpAfter, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if g.absent == timer && s.guests[n] == g {
			drop()
		}
	})
	g.absent = timer
}

// present cancels the guest's expiry. The caller holds Server.mu.
func (g *guest) present() {
	if g.absent != nil {
		g.absent.Stop()
		g.absent = nil
	}
}

func noPatience() time.Duration { return 0 }
