package server

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// leadership is a time during which this node leads and serves, within one term.
type leadership struct {
	s      *Server
	term   uint64
	since  clock.Instant   // no session of an earlier leadership was renewed later
	peeked clock.Instant   // no peek that arrived later has got a lease
	began  clock.Instant   // of clock.Awake
	ctx    context.Context // ends with the role
	end    context.CancelCauseFunc
	ready  chan struct{}
	wg     sync.WaitGroup

	watches watchState
	tx      txState
	upkeep  upkeep
	domains domainWatch
	adopted sync.Map // the missed fences, as meta.FenceJob, that this leadership has committed

	mu        sync.Mutex
	over      bool          // requests start nothing more
	collected clock.Instant // when a collection began last, or the role
	sessions  map[ids.Session]*session
	apart     []*apart
	table     *lease.Table
	waiters   leaseWaiters
	reach     ownReach
	dirs      dirState
	opens     openState
	locks     lockState
}

// session is one open session as the leader knows it.
type session struct {
	id      ids.Session
	node    ids.Node
	renewed clock.Instant // of clock.Awake: it is silent when that is Term ago
	away    bool          // its requests are refused: see apart
	wanted  bool          // it is silent, and must end
	steps   uint64        // of its last renewal
	sent    uint64        // TakeoverReply.Sent
	left    []ids.Inode   // the log keeps them for it, and it has none open; until sent is acknowledged it may open some yet
	greeted bool          // its client knows this term: it is renewed
	taken   bool          // its leases of earlier terms are in the table
	ending  bool          // its end is being proposed

	contested bool    // it is silent, and in somebody's way
	refusal   Refusal // of its last TakeoverReply

	client *clientSession // nil for a trusted node
}

func newLeadership(s *Server, term uint64) *leadership {
	l := &leadership{
		s: s, term: term, ready: make(chan struct{}),
		sessions: map[ids.Session]*session{}, table: lease.New(), waiters: newLeaseWaiters(), reach: newOwnReach(),
		dirs: newDirState(), opens: newOpenState(), locks: newLockState(),
		began: clock.Awake(), collected: s.collected,
	}
	l.watches.watchers, l.watches.writers, l.watches.history.Complete = map[ids.Session]*watcher{}, map[ids.Session]*writer{}, clock.Now()
	l.ctx, l.end = context.WithCancelCause(context.Background()) // the Server ends it, and says why
	return l
}

// run takes over from the leader before, then watches the sessions.
func (l *leadership) run() {
	log := l.s.cfg.Log.With("group", uint64(l.s.cfg.Group), "term", l.term)
	defer func() {
		l.mu.Lock()
		l.over = true // requests that entered before may go on for a while
		l.mu.Unlock()
		l.wg.Wait()
	}()
	defer l.end(errors.New("leadership ended"))
	elected := clock.Now()
	if err := l.takeover(); err != nil {
		if l.ctx.Err() == nil {
			log.Warn("takeover failed", "err", err)
			l.end(err)
		}
		return
	}
	if l.outlastPeeks(); l.ctx.Err() != nil {
		return
	}
	close(l.ready)
	l.wakeUpkeep(meta.AllChores)
	l.wg.Go(l.watchDomains)
	log.Log(l.ctx, l.servingLevel(), "serving", "after", clock.Now().Sub(elected).Round(time.Millisecond))
	tick, minute := time.NewTicker(expireTick), time.NewTicker(time.Minute)
	defer tick.Stop()
	defer minute.Stop()
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-tick.C:
			l.chargeStalls()
			l.expire()
			l.tendWatches()
			l.s.endIfIdle(l)
			if l.wide() {
				l.wg.Go(l.narrow)
			}
		case <-minute.C:
			l.wg.Go(l.narrow)
			l.bury()
		}
	}
}

// servingLevel keeps the log free of the idle volumes that wake up.
func (l *leadership) servingLevel() slog.Level {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.sessions) == 0 && l.s.cfg.Group != ids.RootGroup {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

// propose puts one command into the log and returns its results. If the role ends
// meanwhile the error is the reason for that, at which clients ask the next leader.
func (l *leadership) propose(ctx context.Context, c *meta.Command) (*meta.Results, error) {
	if c.Seq != 0 { // a client's changes
		if err := l.honourFences(ctx); err != nil {
			return nil, err
		}
	}
	var client *clientNode
	if c.Rules, c.Era = meta.Rules, uint32(voters.Era(l.term)); c.Session != 0 {
		c.User, client = l.userOf(c.Session)
	}
	if client != nil {
		return client.paced(func() (*meta.Results, error) { return l.replicate(ctx, c) })
	}
	return l.replicate(ctx, c)
}

func (l *leadership) replicate(ctx context.Context, c *meta.Command) (*meta.Results, error) {
	b, err := wire.Marshal(c)
	if err != nil {
		return nil, err
	}
	if len(b) > meta.MaxBatch {
		return nil, errs.E(errs.TooLarge, "propose", "", "%d bytes, limit %d", len(b), meta.MaxBatch)
	}
	for {
		res, _, err := l.s.cfg.Replica.Propose(ctx, b)
		if err != nil && l.ctx.Err() != nil {
			err = context.Cause(l.ctx)
		}
		if err != nil {
			if ctx.Err() != nil {
				l.wakeUpkeepLater()
			}
			return nil, err
		}
		r, ok := res.(*meta.Results)
		if ok {
			l.wakeUpkeep(r.Due)
		}
		switch {
		case !ok:
			return nil, errs.E(errs.Unknown, "propose", "", "unexpected result %T", res)
		case r.Err != 0 && r.More: // a snapshot has much of what it changes: see meta.Results
		case r.Err != 0:
			return nil, errs.E(errs.Class(r.Err), "apply", "", "%s", r.Why)
		default:
			return r, nil
		}
	}
}

// endSession commits the end of a session, then drops what it held.
func (l *leadership) endSession(ss *session, why string) error {
	l.mu.Lock()
	ss.ending = true
	l.mu.Unlock()
	if _, err := l.propose(l.ctx, &meta.Command{End: ss.id}); err != nil && !errs.Has(err, errs.Stale) {
		return err
	}
	l.s.cfg.Log.Info("session ended", "session", uint64(ss.id), "node", ss.node.String(), "why", why)
	l.s.count.ended.Add(1)
	if why != whyIdle {
		l.noteAbandoned(ss.id)
	}
	l.forget(ss.id)
	return nil
}

// forget drops a session whose end is committed.
func (l *leadership) forget(id ids.Session) {
	l.mu.Lock()
	delete(l.sessions, id)
	l.rejoin(id)
	l.answer(l.table.SessionEnded(clock.Now(), id))
	wakeAll(l.locks.changed) // its locks are gone, and its leases
	wakeAll(l.waiters.freed)
	l.mu.Unlock()
}

// answer hands answers to their waiters and has recalls sent, each until it is
// answered or its session has ended. The caller holds l.mu.
func (l *leadership) answer(effs []lease.Effect) {
	for _, e := range effs {
		if e.Kind == lease.Recall {
			l.begin(func() { l.recall(e) })
			continue
		}
		if ch := l.waiters.answers[e.Ticket]; ch != nil {
			delete(l.waiters.answers, e.Ticket)
			ch <- e
		}
	}
}

// begin runs f, which ends with the role, unless that is over. The caller holds l.mu.
func (l *leadership) begin(f func()) {
	if !l.over {
		l.wg.Go(f)
	}
}

// released takes a lease back. The caller holds l.mu.
func (l *leadership) released(s ids.Session, ino ids.Inode, seq uint64) {
	l.answer(l.table.Released(clock.Now(), s, ino, seq))
	wake(l.waiters.freed, ino)
}

// wake wakes those who wait for something about ino.
func wake(m map[ids.Inode]chan struct{}, ino ids.Inode) {
	if ch := m[ino]; ch != nil {
		close(ch)
		delete(m, ino)
	}
}

func wakeAll(m map[ids.Inode]chan struct{}) {
	for ino := range m {
		wake(m, ino)
	}
}

// waitOn returns the channel that wake closes. The caller holds l.mu.
func waitOn(m map[ids.Inode]chan struct{}, ino ids.Inode) <-chan struct{} {
	if m[ino] == nil {
		m[ino] = make(chan struct{})
	}
	return m[ino]
}
