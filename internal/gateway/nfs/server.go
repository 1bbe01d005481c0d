package nfs

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"hash/maphash"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/nfs/oncrpc"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// The server counts time in ticks of one second. Ticks that it misses, because it is stopped or overloaded,
// do not count against clients.
const (
	// leaseTicks is the lease that clients are told. They notice a silent server sooner if it is short.
	leaseTicks = 15
	// expiryTicks is how long a silent client keeps locks that others want: the lease, and time for a late renewal.
	expiryTicks = leaseTicks + 5
	// courtesyTicks is how long a silent client keeps state that hinders nobody. Some clients never renew.
	courtesyTicks = 3600
	// graceTicks is how long clients may reclaim locks that others want. It covers their TCP's backoff, and
	// delays only those who wait for a lock whose holder does not come back.
	graceTicks = 60
	// complaintInterval is the least time between two log lines about refused or failed requests.
	complaintInterval = 10 * time.Second
)

// Node is what the servers of one daemon have in common.
type Node struct {
	seed maphash.Seed
	made madeChanges
}

// NewNode returns a Node. It starts nothing.
func NewNode() *Node { return &Node{seed: maphash.MakeSeed()} }

type server struct {
	node    *Node
	ep      share.Endpoint
	rpc     oncrpc.Server
	boot    uint32 // tells this server's client IDs and stateids from those of others
	started time.Time
	replies replyCache

	lastComplaint atomic.Int64 // a clock.Instant

	mu          sync.Mutex
	age         int  // in ticks
	graceOver   bool // nothing can be reclaimed
	clients     map[uint64]*client
	confirmed   map[clientName]*client
	unconfirmed map[clientName]*client
	sessions    map[sessionID]*session
	opens       map[sharefs.ID]map[*open]bool // of all shares
	opened      map[*share.Export]bool        // the settings that have admitted the opens
	releasing   map[clientName]int            // opens of expired clients whose locks the volume may still hold
	records     int                           // the sum of client.records
	recordsAt   map[netip.Addr]int            // the same for each address that has created clients
}

// Serve serves the NFS shares of ep on l, which it closes. It starts with a grace period for reclaims.
// It returns nil when ctx ends, or an error if another server has taken the domain or the listener fails.
// In each case it leaves its clients' locks to the domain's next server.
//
// If another server may already have the address, ctx must end with a cause other than context.Canceled.
// Running requests are then aborted at once.
func (n *Node) Serve(ctx context.Context, l net.Listener, ep share.Endpoint) error {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	return n.newServer(ep).serve(ctx, l, ticker.C)
}

func (n *Node) newServer(ep share.Endpoint) *server {
	s := &server{
		ep:          ep,
		boot:        uint32(random())%(1<<32-2) + 1, // neither all zeros nor all ones, which are special stateids
		started:     clock.Wall(),
		node:        n,
		clients:     map[uint64]*client{},
		confirmed:   map[clientName]*client{},
		unconfirmed: map[clientName]*client{},
		releasing:   map[clientName]int{},
		sessions:    map[sessionID]*session{},
		opens:       map[sharefs.ID]map[*open]bool{},
		opened:      map[*share.Export]bool{},
		recordsAt:   map[netip.Addr]int{},
	}
	s.rpc = oncrpc.Server{Program: program, Version: version, Handle: s.handle, Knows: s.knows, Log: ep.Log}
	return s
}

func random() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint64(b[:])
}

func (s *server) serve(ctx context.Context, l net.Listener, ticks <-chan time.Time) error {
	defer l.Close()
	// The domain is served for a moment longer than ctx lasts, for the last requests.
	domainCtx, stopDomain := context.WithCancel(context.WithoutCancel(ctx))
	defer stopDomain()
	early := context.AfterFunc(ctx, stopDomain)
	domain, err := s.ep.Files.ServeDomain(domainCtx, s.ep.Domain, s)
	if !early() {
		return nil
	} else if err != nil {
		return errs.Wrap(err, "serve NFS on", l.Addr().String())
	}

	serving, stop := context.WithCancelCause(vfs.Abortable(domain))
	defer context.AfterFunc(ctx, func() { stop(context.Cause(ctx)) })()
	var timer sync.WaitGroup
	timer.Go(func() { s.keepTime(serving, ticks) })
	err = s.rpc.Serve(serving, l)
	stop(nil)
	timer.Wait()
	s.abandon()
	if ctx.Err() != nil {
		return nil
	} else if err == nil {
		err = context.Cause(domain)
	}
	return errs.Wrap(err, "serve NFS on", l.Addr().String())
}

// keepTime ends leases and the grace period, and drops revoked opens.
func (s *server) keepTime(ctx context.Context, ticks <-chan time.Time) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		closeAll(s.dropRevoked())
		if s.rpc.Saturated() {
			continue // renewals and reclaims may be among the requests that wait
		}
		dead, graceEnded := s.tick()
		closeAll(dead)
		if graceEnded {
			if err := s.ep.Files.EndGrace(ctx, s.ep.Domain); err != nil && ctx.Err() == nil {
				s.ep.Log.Warn("cannot release the NFS locks that were not reclaimed", "err", err)
			}
		}
	}
}

// absence is how long an outage within the patience can keep a client away. TCP's backoff may double it.
func (s *server) absence() time.Duration { return 2 * s.ep.Patience() }

func (s *server) tick() (dead []*open, graceEnded bool) {
	absence := int(s.absence() / time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, cl := range s.clients {
		if cl.active == 0 && !s.rpc.Waiting(cl.principal.addr) { // a renewal may be among the requests that wait
			cl.idle++
		}
		switch {
		case cl.ranges > 0 && cl.idle > expiryTicks+absence,
			cl.lapsed() && (!cl.confirmed || cl.records > 0 && s.crowded(cl.principal.addr)), cl.idle > courtesyTicks+absence:
			dead = append(dead, s.dropClient(cl)...)
		case cl.name.minor == 0:
			s.ageOwners(cl)
		}
	}
	if s.age++; !s.graceOver && s.age >= graceTicks+absence {
		s.graceOver, graceEnded = true, true
	}
	return dead, graceEnded
}

// Late implements locks.Owners.
func (s *server) Late() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.age >= graceTicks
}

// Yield implements locks.Owners. The client loses all of its state, which is how it learns of the loss.
func (s *server) Yield(ino ids.Inode, owner uint64) bool {
	return ok == s.locked(func() ([]*open, status) {
		for o := range s.opens[sharefs.ID{Inode: ino}] {
			for st := range o.locks {
				if cl := st.owner.client; st.lock.owner == owner && cl.lapsed() {
					return s.dropClient(cl), ok
				}
			}
		}
		return nil, errDenied
	})
}

// dropRevoked drops the opens in shares that have been removed, or that no longer admit their clients.
func (s *server) dropRevoked() (dead []*open) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for old := range s.opened {
		e := cmp.Or(s.export(old.ID), old)
		if e == old && !closed(e.Removed) {
			continue
		}
		delete(s.opened, old)
		for _, opens := range s.opens {
			for o := range opens {
				switch {
				case o.file.share != e.ID:
				case admits(e, o.peer) == ok:
					s.opened[e] = true
				default:
					s.dropOpen(o)
					dead = append(dead, o)
				}
			}
		}
	}
	return dead
}

// export returns a share's current settings, or nil.
func (s *server) export(id uint64) *share.Export {
	for _, e := range s.ep.Exports() {
		if e.ID == id {
			return e
		}
	}
	return nil
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// abandon closes all files after the last request has ended. Only the locks of revoked opens are released.
func (s *server) abandon() {
	closeAll(s.dropRevoked())
	s.mu.Lock()
	all := s.opens
	s.opens = nil
	s.mu.Unlock()
	for _, opens := range all {
		for o := range opens {
			o.end((*sharefs.OpenFile).Abandon)
		}
	}
}

// reservedPort reports whether only root can use the peer's port.
func reservedPort(peer netip.AddrPort) bool { return peer.Port() < 1024 }

// admits reports whether a peer may use a share, or why not.
func admits(e *share.Export, peer netip.AddrPort) status {
	switch {
	case !e.NFS || closed(e.Removed):
		return errStale
	case !e.Allows(peer.Addr()):
		return errAccess
	case !e.AnyPort && !reservedPort(peer):
		return errPerm
	}
	return ok
}

// admitsAny returns ok if some share admits peer, and otherwise the most helpful reason.
func (s *server) admitsAny(peer netip.AddrPort) status {
	reason := errAccess
	for _, e := range s.ep.Exports() {
		switch admits(e, peer) {
		case ok:
			return ok
		case errPerm:
			reason = errPerm
		}
	}
	return reason
}

func (s *server) knows(peer netip.AddrPort) bool { return s.admitsAny(peer) == ok }

// complain logs a warning, unless it has just logged one.
func (s *server) complain(msg string, args ...any) {
	now, last := clock.Now(), s.lastComplaint.Load()
	if (last == 0 || now.Sub(clock.Instant(last)) >= complaintInterval) && s.lastComplaint.CompareAndSwap(last, int64(now)) {
		s.ep.Log.Warn(msg, args...)
	}
}
