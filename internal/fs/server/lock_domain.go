package server

import (
	"context"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// domainChecks is how often in a DomainTerm the leader checks for renewals. A domain expires at most two
// such intervals late.
const domainChecks = 18

// yieldLimit bounds the wait for a domain's server to give up a lock. The lock then counts as held.
const yieldLimit = 2 * time.Second

// MethodYield asks a domain's server to release a lock if its owner is unresponsive: YieldRequest -> bool.
const MethodYield = "venus.yield"

// YieldRequest names a domain's lock that somebody wants.
type YieldRequest struct {
	Ino  ids.Inode `cbor:"1,keyasint"`
	Lock meta.Lock `cbor:"2,keyasint"`
}

// lockDomains tracks the servers of lock domains, and releases the locks of those that are unresponsive.
type lockDomains struct {
	*tenure
	propose     proposeFunc
	lockWaiters inodeWaiters

	domainMu sync.Mutex // a leaf
	servers  map[uint64]domainServer
	overdue  map[uint64]uint64 // Domain.Renewed of those without a renewal for DomainTerm
}

type domainServer struct {
	number uint64
	node   ids.Node // 0 from a failed call until its next request
}

// setServer records a domain's server, unless a later one is known.
func (ld *lockDomains) setServer(domain uint64, s domainServer) {
	ld.domainMu.Lock()
	defer ld.domainMu.Unlock()
	if s.number >= ld.servers[domain].number {
		ld.servers[domain] = s
	}
}

// breakLock releases a domain's lock that somebody wants, if its server or its owner is unresponsive, and reports
// whether it has.
func (ld *lockDomains) breakLock(ctx context.Context, ino ids.Inode, held *meta.Lock) (released bool) {
	if held.Domain == 0 || held.Type == syscall.F_UNLCK || ctx.Err() != nil {
		return false
	}
	ld.domainMu.Lock()
	server, renewed := ld.servers[held.Domain], ld.overdue[held.Domain]
	ld.domainMu.Unlock()
	if renewed != 0 {
		res, err := ld.commit(meta.DomainChange{Step: meta.DomainExpire, ID: held.Domain, Renewed: renewed, Ino: ino, Owner: held.Owner})
		return err == nil && res.Domain != nil
	}
	if server.node == 0 {
		return false
	}
	call, cancel := context.WithTimeout(ctx, yieldLimit)
	defer cancel()
	_, err := ld.cfg.Peers.Call(call, server.node, MethodYield, YieldRequest{ino, *held}, nil, &released)
	if err != nil && ctx.Err() == nil {
		ld.setServer(held.Domain, domainServer{number: server.number})
	}
	return err == nil && released
}

// breakConflicting breaks the locks that conflict with want until one stays. A program that tests a lock before it
// takes it would otherwise wait for an unresponsive owner.
func (ld *lockDomains) breakConflicting(ctx context.Context, ino ids.Inode, want meta.Lock) {
	for {
		if held, err := ld.cfg.State.getLock(ino, want); err != nil || !ld.breakLock(ctx, ino, &held) {
			return
		}
	}
}

// domain commits a change that a lock domain's server asks for.
func (s *Server) domain(ctx context.Context, from ids.Node, q *DomainRequest) (DomainReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return DomainReply{}, err
	}
	if q.Change.Step == meta.DomainExpire {
		return DomainReply{}, errs.E(errs.Invalid, "change lock domain", "", "only the leader expires a domain")
	}
	res, err := l.domains.commit(q.Change)
	if err != nil {
		return DomainReply{}, err
	}
	l.domains.setServer(q.Change.ID, domainServer{res.Domain.Server, from})
	locking, err := s.cfg.State.lockingDomains()
	empty := !slices.ContainsFunc(locking, func(d meta.Domain) bool { return d.ID == q.Change.ID })
	return DomainReply{Domain: *res.Domain, Empty: empty}, err
}

// commit commits c, and wakes the requests that wait for locks if it may have released some. It
// recalls no lease: a client that manages a file's locks asks the leader again before it waits for a lock
// that is not its own, and within a second if it does not wait.
func (ld *lockDomains) commit(c meta.DomainChange) (*meta.Results, error) {
	res, err := ld.propose(ld.ctx, &meta.Command{Domain: &c})
	if err == nil && (c.Step == meta.DomainEndGrace || c.Step == meta.DomainExpire) {
		ld.mu.Lock()
		ld.lockWaiters.wakeAll()
		ld.mu.Unlock()
	}
	return res, err
}

// expireUnrenewed finds the domains whose records this leader has seen unchanged for DomainTerm. Their locks can be
// contested, and are released after the patience.
func (ld *lockDomains) expireUnrenewed() {
	type renewal struct{ domain, index uint64 }
	var seen map[renewal]clock.Instant // of clock.Awake
	term, log := ld.cfg.DomainTerm, ld.cfg.Log
	for clock.Sleep(ld.ctx, term/domainChecks) {
		domains, err := ld.cfg.State.lockingDomains()
		if err != nil {
			log.Warn("cannot read lock domains", "err", err)
			continue
		}
		last, overdue := seen, map[uint64]uint64{}
		seen = make(map[renewal]clock.Instant, len(domains))
		for _, d := range domains {
			r := renewal{d.ID, d.Renewed}
			since, known := last[r]
			if !known {
				since = clock.Awake()
			}
			if seen[r] = since; clock.Awake().Sub(since) < term {
				continue
			}
			if clock.Awake().Sub(since) < term+ld.cfg.Patience() {
				overdue[d.ID] = d.Renewed
				continue
			}
			// After a failure the next check tries again.
			res, err := ld.commit(meta.DomainChange{Step: meta.DomainExpire, ID: d.ID, Renewed: d.Renewed})
			if err == nil && res.Domain != nil {
				log.Info("locks of NFS clients released: no node serves their address", "domain", d.ID)
			}
		}
		ld.domainMu.Lock()
		ld.overdue = overdue
		ld.domainMu.Unlock()
	}
}
