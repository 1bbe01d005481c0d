package nfs

import (
	"crypto/sha256"
	"fmt"
	"net/netip"

	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
)

const (
	maxClients        = 2048 // client records of one server: two for each connection that the listener accepts
	maxAddressClients = 256  // of those from one address, so that one machine cannot take them all
)

// A name is the digest of a client's or an owner's name, which may be long.
type name [sha256.Size]byte

func readOwnerName(r *xdr.Reader) name { return sha256.Sum256(r.Opaque(maxOpaque)) }

type clientName struct {
	minor uint32 // 1 for version 4.2 too, which shares its clients and sessions with 4.1
	name  name
}

// A principal is who created a client record.
type principal struct {
	addr     netip.Addr
	reserved bool // the source port, which an ordinary user of that machine cannot choose
	uid      uint32
}

// client is a client record. The fields after the first group are guarded by server.mu.
type client struct {
	id        uint64
	name      clientName
	verifier  uint64 // changes when the client restarts
	principal principal

	confirmed bool
	dropped   bool
	active    int // requests under way
	idle      int // ticks since the last request

	owners    map[ownerKey]*owner
	states    map[uint32]*state
	closed    map[uint32]*owner // by owner.closed
	lastState uint32
	ranges    int // locked byte ranges
	records   int // owners, states and ranges

	confirm uint64 // the verifier of SETCLIENTID_CONFIRM

	sessions    map[*session]bool
	createSeq   uint32 // of the last CREATE_SESSION
	createReply []byte
	reclaimed   bool // RECLAIM_COMPLETE has arrived
}

// lapsed reports whether the client's lease is over.
func (cl *client) lapsed() bool { return cl.idle > expiryTicks }

// renew renews a client's lease until the request ends. The caller holds mu.
func (c *compound) renew(cl *client) {
	cl.idle = 0
	cl.active++
	c.renewed = append(c.renewed, cl)
}

// findClient returns the client that an operation names, and renews its lease. In a session that is the
// session's client. The caller holds mu.
func (c *compound) findClient(id uint64) (*client, status) {
	if c.session != nil {
		if c.session.client.dropped {
			return nil, errBadSession
		}
		return c.session.client, ok
	}
	cl := c.clients[id]
	switch {
	case cl == nil && uint32(id>>32) == c.boot:
		return nil, errExpired
	case cl == nil || !cl.confirmed || cl.name.minor != 0:
		return nil, errStaleClientID
	}
	c.renew(cl)
	return cl, ok
}

// register returns the record for a client that introduces itself: its confirmed one if it has not restarted,
// and otherwise a new, unconfirmed one. The caller holds mu, and closes the opens that were dropped for room.
func (c *compound) register(name clientName, verifier uint64) (cl *client, dead []*open, st status) {
	if c.releasing[name] > 0 {
		return nil, nil, errDelay // its lock owners keep their numbers, so the release would take its new locks too
	}
	from := principal{c.call.Peer.Addr(), reservedPort(c.call.Peer), c.call.Credential.UID}
	if old := c.confirmed[name]; old != nil {
		if old.verifier == verifier && old.principal.uid == from.uid {
			return old, nil, ok
		} else if old.principal != from && !old.lapsed() && len(old.states)+len(old.sessions) > 0 {
			// Two machines with one host name would otherwise take each other's locks away in turn.
			c.complain("refused an NFS client that has the name of another", "client", from.addr, "other", old.principal.addr)
			return nil, nil, errClidInUse
		}
	}
	if old := c.unconfirmed[name]; old != nil {
		c.dropClient(old)
	}
	if dead, st = c.makeRoom(from.addr); st != ok {
		return nil, nil, st
	}
	cl = &client{name: name, verifier: verifier, principal: from, confirm: random(),
		owners: map[ownerKey]*owner{}, states: map[uint32]*state{}, closed: map[uint32]*owner{}, sessions: map[*session]bool{}}
	for cl.id == 0 || c.clients[cl.id] != nil {
		cl.id = uint64(c.boot)<<32 | random()>>32
	}
	c.clients[cl.id], c.unconfirmed[name] = cl, cl
	return cl, dead, ok
}

// makeRoom drops a client if a new one at addr would exceed a limit. It takes the one that has been silent
// longest among those that have lapsed or hold nothing: short-lived tools leave many such records behind.
func (c *compound) makeRoom(addr netip.Addr) (dead []*open, st status) {
	same := 0
	for _, cl := range c.clients {
		if cl.principal.addr == addr {
			same++
		}
	}
	if same < maxAddressClients && len(c.clients) < maxClients {
		return nil, ok
	}
	var victim *client
	for _, cl := range c.clients {
		spare := cl.lapsed() || cl.active+len(cl.states)+len(cl.sessions) == 0
		if spare && (same < maxAddressClients || cl.principal.addr == addr) && (victim == nil || cl.spareBefore(victim)) {
			victim = cl
		}
	}
	if victim == nil {
		c.complain("refused an NFS client because there are too many", "client", addr)
		return nil, c.byVersion(errResource, errNoSpc)
	}
	return c.dropClient(victim), ok
}

// spareBefore orders the clients that makeRoom may drop. Those with locks come last.
func (cl *client) spareBefore(other *client) bool {
	if (cl.ranges == 0) != (other.ranges == 0) {
		return cl.ranges == 0
	}
	return cl.idle > other.idle
}

// confirm makes a record the valid one of its name, and drops the client's previous incarnation.
func (s *server) confirm(cl *client) (dead []*open) {
	if cl.confirmed {
		return nil
	}
	if old := s.confirmed[cl.name]; old != nil {
		dead = s.dropClient(old)
	}
	delete(s.unconfirmed, cl.name)
	s.confirmed[cl.name], cl.confirmed = cl, true
	return dead
}

// dropClient forgets a client. The caller holds mu, and closes the returned opens after releasing it.
func (s *server) dropClient(cl *client) (dead []*open) {
	expired := cl.lapsed() && cl.ranges > 0
	if expired {
		s.ep.Log.Info("releasing the locks of a silent NFS client", "client", cl.principal.addr, "locks", cl.ranges)
	}
	for _, st := range cl.states {
		if st.lock == nil {
			if expired {
				s.releasing[cl.name]++
				st.open.released = func() { s.released(cl.name) }
			}
			s.dropOpen(st.open)
			dead = append(dead, st.open)
		}
	}
	for session := range cl.sessions {
		delete(s.sessions, session.id)
	}
	s.charge(cl, -cl.records)
	cl.dropped = true
	delete(s.clients, cl.id)
	if cl.confirmed {
		delete(s.confirmed, cl.name)
	} else {
		delete(s.unconfirmed, cl.name)
	}
	return dead
}

// released counts one open of an expired client as closed.
func (s *server) released(name clientName) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.releasing[name]--; s.releasing[name] == 0 {
		delete(s.releasing, name)
	}
}

// locked runs f under mu, and then closes the opens that f dropped.
func (s *server) locked(f func() ([]*open, status)) status {
	s.mu.Lock()
	dead, st := f()
	s.mu.Unlock()
	closeAll(dead)
	return st
}

func decodeSetClientID(r *xdr.Reader, minor uint32) action {
	verifier, name := r.Uint64(), clientName{minor, readOwnerName(r)}
	r.Uint32() // the callback, which the server never uses: program, network, address and identifier
	r.Opaque(maxOpaque)
	r.Opaque(maxOpaque)
	r.Uint32()
	return func(c *compound) status {
		if st := c.admitsAny(c.call.Peer); st != ok {
			return c.refuse(st)
		}
		return c.locked(func() ([]*open, status) {
			cl, dead, st := c.register(name, verifier)
			if st == ok {
				c.w.Uint64(cl.id)
				c.w.Uint64(cl.confirm)
			}
			return dead, st
		})
	}
}

func decodeSetClientIDConfirm(r *xdr.Reader, _ uint32) action {
	id, verifier := r.Uint64(), r.Uint64()
	return func(c *compound) status {
		return c.locked(func() ([]*open, status) {
			cl := c.clients[id]
			if cl == nil || cl.name.minor != 0 || cl.confirm != verifier {
				return nil, errStaleClientID
			}
			c.renew(cl)
			return c.confirm(cl), ok
		})
	}
}

func decodeRenew(r *xdr.Reader, _ uint32) action {
	id := r.Uint64()
	return func(c *compound) status {
		c.mu.Lock()
		defer c.mu.Unlock()
		_, st := c.findClient(id)
		return st
	}
}

// The flags of EXCHANGE_ID.
const (
	exchangeAllowed   = 0x40070103 // all that a client may set
	exchangeNoPNFS    = 0x00010000
	exchangeFenceOps  = 0x4 // a request of version 4.2 that concerns only pNFS
	exchangeUpdate    = 0x40000000
	exchangeConfirmed = 0x80000000
)

// The values of state_protect_how4.
const (
	protectNone = iota
	protectMachine
	protectSSV
)

func decodeExchangeID(r *xdr.Reader, minor uint32) action {
	verifier, name, flags := r.Uint64(), clientName{1, readOwnerName(r)}, r.Uint32()
	if minor > 1 {
		flags &^= exchangeFenceOps
	}
	if how := r.Limited(protectSSV); how != protectNone {
		// Both need Kerberos. The arguments that follow are not decoded, and no later operation runs.
		return fail([...]status{protectMachine: errInval, protectSSV: errEncrAlgUnsupp}[how])
	}
	for range r.Limited(1) { // the client's implementation: domain, name and date
		r.Opaque(maxOpaque)
		r.Opaque(maxOpaque)
		r.Fixed(12)
	}
	return func(c *compound) status {
		if st := c.admitsAny(c.call.Peer); st != ok {
			return c.refuse(st)
		} else if flags&^exchangeAllowed != 0 {
			return errInval
		}
		return c.locked(func() ([]*open, status) {
			if old := c.confirmed[name]; flags&exchangeUpdate != 0 {
				switch {
				case old == nil:
					return nil, errNoEnt
				case old.principal.uid != c.call.Credential.UID:
					return nil, errPerm
				case old.verifier != verifier:
					return nil, errNotSame
				}
			}
			cl, dead, st := c.register(name, verifier)
			if st == ok {
				c.writeExchange(cl)
			}
			return dead, st
		})
	}
}

// writeExchange names the same owner and scope on all servers of the domain. A client then takes a takeover
// for a restart, and reclaims its state.
func (c *compound) writeExchange(cl *client) {
	flags := uint32(exchangeNoPNFS)
	if cl.confirmed {
		flags |= exchangeConfirmed
	}
	owner := fmt.Sprintf("unum-%016x", c.ep.Domain)
	c.w.Uint64(cl.id)
	c.w.Uint32(cl.createSeq+1, flags, protectNone)
	c.w.Uint64(0) // the owner's minor ID
	c.w.String(owner)
	c.w.String(owner) // the scope
	c.w.Uint32(0)     // no implementation ID
}

func decodeDestroyClientID(r *xdr.Reader, _ uint32) action {
	id := r.Uint64()
	return func(c *compound) status {
		return c.locked(func() ([]*open, status) {
			cl := c.clients[id]
			if cl == nil || cl.name.minor != 1 {
				return nil, errStaleClientID
			} else if len(cl.sessions)+len(cl.states) > 0 {
				return nil, errClientIDBusy
			}
			return c.dropClient(cl), ok
		})
	}
}

func decodeReclaimComplete(r *xdr.Reader, _ uint32) action {
	oneFS := r.Bool()
	return func(c *compound) status {
		if oneFS {
			return c.current.inShare(ok) // it concerns migration, which never happens
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.session.client.reclaimed {
			return errCompleteAlready
		}
		c.session.client.reclaimed = true
		return ok
	}
}

// checkGrace decides whether a client may now reclaim state, or take new state. New state need not wait for
// other clients' reclaims, because the volume has kept their locks.
func (c *compound) checkGrace(cl *client, reclaim bool) status {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case reclaim && (c.graceOver || cl.reclaimed):
		return errNoGrace
	case !reclaim && c.minor > 0 && !cl.reclaimed:
		return errGrace
	}
	return ok
}
