package server

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

// A node may lead thousands of volumes that nobody uses. It therefore starts a leadership only for a request, or if
// the log has left work for it, and ends one that has become idle. Clients cannot tell that from a change of leaders.

const (
	// idleAfter is how long a leadership without sessions or work outlasts its last request.
	idleAfter = 10 * time.Second
	// startAgain is the pause before a leader that could not take over, or check for work, tries again by itself.
	startAgain = time.Second
)

// runner owns the goroutines of one or more servers. Its mutex is a leaf.
type runner struct {
	mu  sync.Mutex
	ctx context.Context // nil unless run is running
	wg  sync.WaitGroup
}

// run calls started, and returns when ctx and all goroutines have ended.
func (r *runner) run(ctx context.Context, started func()) {
	r.mu.Lock()
	r.ctx = ctx
	r.mu.Unlock()
	started()
	<-ctx.Done()
	r.mu.Lock()
	r.ctx = nil
	r.mu.Unlock()
	r.wg.Wait()
}

// start calls f in a new goroutine, and reports whether it did.
func (r *runner) start(f func(context.Context)) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	ctx := r.ctx
	if ctx == nil || ctx.Err() != nil {
		return false
	}
	r.wg.Go(func() { f(ctx) })
	return true
}

// Run serves until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	s.runner.run(ctx, s.Nudge)
	return nil
}

// Nudge must be called when the group's leader or term may have changed. It never blocks.
func (s *Server) Nudge() { s.runner.start(s.follow) }

// follow adapts to the group's current leader. If that has become this node, it starts a leadership if there is work.
func (s *Server) follow(ctx context.Context) {
	s.mu.Lock()
	s.observe()
	term, news := s.term, s.term != s.checked
	s.checked = term
	s.mu.Unlock()
	for current := false; term != 0 && news; {
		due, err := s.due()
		if err == nil && !due {
			if current {
				return
			}
			_, err = s.cfg.Replica.ReadIndex(ctx) // this node may not have applied the previous leader's last entries
			current = err == nil
		}
		if err != nil && !clock.Sleep(ctx, startAgain) {
			return
		}
		s.mu.Lock()
		if s.observe(); due && s.term == term {
			s.activate()
		}
		news = !due && s.term == term
		s.mu.Unlock()
	}
}

// observe ends a leadership whose term is over. The caller holds s.mu.
func (s *Server) observe() {
	leader, term := s.cfg.Replica.Leader()
	if leader != s.cfg.Self || s.dropped {
		term = 0
	}
	if term == s.term {
		return
	}
	if s.lead != nil {
		s.lead.end(errs.E(errs.NotLeader, "serve", "", "n%d leads group %d now", leader, s.cfg.Group))
	}
	s.lead, s.term, s.checked, s.collected, s.inline = nil, term, 0, clock.Now(), nil
}

// activate returns the leadership, which it starts if necessary, or nil. The caller holds s.mu.
func (s *Server) activate() *leadership {
	s.used = clock.Now()
	if s.lead != nil && s.lead.ctx.Err() == nil {
		return s.lead
	}
	if s.observe(); s.term == 0 {
		return nil
	}
	l := newLeadership(s, s.term)
	l.expiry.since = s.cfg.Replica.Sole()
	l.peeked = max(l.expiry.since, s.peeked)
	if s.term == s.served { // it has renewed sessions itself
		l.expiry.since = clock.Now()
	}
	if !s.runner.start(func(ctx context.Context) { s.runLeadership(ctx, l) }) {
		return nil
	}
	s.lead, s.served = l, s.term
	return l
}

func (s *Server) runLeadership(ctx context.Context, l *leadership) {
	defer context.AfterFunc(ctx, func() { l.end(s.stopped()) })()
	l.run()
	s.mu.Lock()
	failed := s.lead == l
	if failed {
		s.lead, s.checked = nil, 0
	}
	s.mu.Unlock()
	if failed && clock.Sleep(ctx, startAgain) {
		s.follow(ctx)
	}
}

// stopped is the error that sends clients on to the next leadership.
func (s *Server) stopped() error {
	return errs.E(errs.Unavailable, "serve", "", "this node is no longer serving group %d", s.cfg.Group)
}

// drop ends the service permanently.
func (s *Server) drop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lead != nil {
		s.lead.end(s.stopped())
	}
	s.dropped, s.lead, s.term = true, nil, 0
}

// endIfIdle ends a leadership that has no sessions, work or recent requests.
func (s *Server) endIfIdle(l *leadership) {
	unused := func() bool { return s.lead == l && s.requests.Load() == 0 && clock.Now().Sub(s.used) >= s.idleAfter }
	s.mu.Lock()
	idle := unused()
	s.mu.Unlock()
	if !idle {
		return
	}
	l.mu.Lock()
	sessions, collected := l.sessions.size(), l.upkeep.lastCollection()
	l.mu.Unlock()
	if sessions > 0 || !l.upkeep.idle() {
		return
	}
	if due, err := s.due(); due || err != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if unused() { // so nothing has changed since the first check
		l.end(s.stopped())
		s.lead, s.collected = nil, collected
		s.hints.clear()
	}
}

// current returns the leadership in force, or nil. s may be nil.
func (s *Server) current() *leadership {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lead == nil || s.lead.ctx.Err() != nil {
		return nil
	}
	return s.lead
}

// leading returns the leadership in force, ready or not. It starts one if this node leads the group.
func (s *Server) leading() (*leadership, error) {
	s.mu.Lock()
	l := s.activate()
	s.mu.Unlock()
	if l == nil {
		leader, _ := s.cfg.Replica.Leader()
		return nil, errs.E(errs.NotLeader, "serve", "", "group %d is led by %v", s.cfg.Group, leader)
	}
	return l, nil
}

// due reports whether a volume needs a leadership even without a request.
func (s *Server) due() (bool, error) {
	if busy, err := read(s.cfg.State, InUse); busy || err != nil {
		return err == nil, err
	}
	return s.upkeepDue()
}
