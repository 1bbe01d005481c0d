package server

import (
	"errors"
	"log/slog"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// leadership is a period, within one term, during which this node leads and serves a volume. It assembles the parts,
// which the package comment describes, and runs their periodic work. Request handlers reach the parts through it.
type leadership struct {
	*tenure
	s      *Server
	peeked clock.Instant // no peek that arrived later has got a lease

	sessions  *sessionTable
	holds     *holdQueue
	dirs      *dirHistory
	upkeep    *upkeep
	fences    *fencer
	proposer  *proposer
	leases    *leaseManager
	reach     *ownReach
	grants    *granter
	guard     *clientGuard
	opens     *openFiles
	programs  *programs
	watches   *watchHub
	domains   *lockDomains
	locks     *lockManager
	lifecycle *sessionLifecycle
	expiry    *sessionExpiry
	mutations *mutator
	tx        *transactions
}

// newLeadership builds the parts from the bottom up. A part refers only to earlier ones, except through five
// functions: propose, takeFromAway, clientNode, asClient and compactionDue.
func newLeadership(s *Server, term uint64) *leadership {
	t := newTenure(&s.cfg, s.count, term)
	l := &leadership{tenure: t, s: s, proposer: new(proposer), expiry: new(sessionExpiry)}
	propose, takeFromAway := l.proposer.propose, l.expiry.takeFromAway
	lockWaiters := inodeWaiters{}

	l.sessions = &sessionTable{tenure: t, byID: map[ids.Session]*session{}}
	l.holds = &holdQueue{ctx: t.ctx}
	l.dirs = &dirHistory{Changes: lease.Changes{Quiet: sharedFor}}
	if s.inline == nil {
		s.inline = newInlineQueue(s.cfg.FoldBlock)
	}
	l.upkeep = &upkeep{tenure: t, propose: propose, collected: s.collected, inline: s.inline, compactionDue: s.compactionDue,
		gate: &writeGate{tenure: t, inFlight: map[*meta.Command]chan struct{}{}}}
	l.fences = &fencer{tenure: t, propose: propose, sessions: l.sessions}
	*l.proposer = proposer{tenure: t, sessions: l.sessions, fences: l.fences, upkeep: l.upkeep, clientNode: s.clientNode}

	l.leases = newLeaseManager(t, l.sessions, l.holds, takeFromAway)
	l.reach = &ownReach{tenure: t, propose: propose, sessions: l.sessions, leases: l.leases, turn: make(chan struct{}, 1)}
	l.grants = &granter{tenure: t, sessions: l.sessions, holds: l.holds, dirs: l.dirs, leases: l.leases, reach: l.reach}
	l.guard = &clientGuard{tenure: t, sessions: l.sessions, leases: l.leases, clientNode: s.clientNode, asClient: l.asClient}
	l.opens = newOpenFiles(t, propose, l.sessions, l.leases, l.guard)
	l.programs = &programs{tenure: t, sessions: l.sessions, leases: l.leases, asClient: l.asClient}
	l.watches = newWatchHub(t, l.sessions, l.leases, l.guard)
	l.domains = &lockDomains{tenure: t, propose: propose, lockWaiters: lockWaiters, servers: map[uint64]domainServer{}}
	l.locks = newLockManager(t, propose, l.sessions, l.leases, l.domains, lockWaiters, takeFromAway)

	l.lifecycle = &sessionLifecycle{tenure: t, propose: propose, sessions: l.sessions, holds: l.holds, fences: l.fences,
		leases: l.leases, reach: l.reach, opens: l.opens, watches: l.watches, lockWaiters: lockWaiters}
	reports := &leaseReports{tenure: t, sessions: l.sessions, leases: l.leases, guard: l.guard, locks: l.locks, lifecycle: l.lifecycle}
	*l.expiry = sessionExpiry{tenure: t, propose: propose, sessions: l.sessions, fences: l.fences, leases: l.leases,
		reach: l.reach, watches: l.watches, lockWaiters: lockWaiters, lifecycle: l.lifecycle, reports: reports, began: clock.Awake()}
	l.mutations = &mutator{tenure: t, propose: propose, sessions: l.sessions, holds: l.holds, dirs: l.dirs, leases: l.leases,
		reach: l.reach, grants: l.grants, guard: l.guard, opens: l.opens, programs: l.programs, watches: l.watches, lockWaiters: lockWaiters}
	l.tx = &transactions{tenure: t, propose: propose, sessions: l.sessions, holds: l.holds, leases: l.leases, opens: l.opens,
		programs: l.programs, watches: l.watches, mutations: l.mutations}
	return l
}

// run takes over from the previous leader, and then does the periodic work of all parts until the tenure ends.
func (l *leadership) run() {
	log := l.cfg.Log.With("group", uint64(l.cfg.Group), "term", l.term)
	defer l.drain()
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
	l.upkeep.wake(meta.AllChores)
	l.wg.Go(l.domains.expireUnrenewed)
	log.Log(l.ctx, l.servingLevel(), "serving", "after", clock.Now().Sub(elected).Round(time.Millisecond))
	tick, minute := time.NewTicker(expireTick), time.NewTicker(time.Minute)
	defer tick.Stop()
	defer minute.Stop()
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-tick.C:
			l.guard.chargeStalls()
			l.expiry.expireSilent()
			l.sessions.endDeparted()
			l.watches.maintain()
			l.s.endIfIdle(l)
			if l.reach.tooWide() {
				l.wg.Go(l.reach.narrow)
			}
		case <-minute.C:
			l.wg.Go(l.reach.narrow)
		}
	}
}

// servingLevel keeps the log free of the idle volumes that wake up.
func (l *leadership) servingLevel() slog.Level {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sessions.size() == 0 && l.cfg.Group != ids.RootGroup {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}
