package nfs

import (
	"bytes"
	"math"
	"net/netip"
	"sync"

	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
)

const (
	maxAddressRecords = 1 << 17 // owners, stateids and locked ranges of the clients at one address: twice a high limit of open files
	maxRecords        = 1 << 20 // the same of all clients; each takes some hundred bytes
)

// stateID is stateid4.
type stateID struct {
	seq    uint32
	client uint64
	number uint32
}

// The special stateids.
var (
	anonymousState = stateID{}
	bypassState    = stateID{math.MaxUint32, math.MaxUint64, math.MaxUint32}
	currentStateID = stateID{seq: 0x1}
	invalidState   = stateID{seq: math.MaxUint32}
)

func readStateID(r *xdr.Reader) stateID { return stateID{r.Uint32(), r.Uint64(), r.Uint32()} }

// putState writes a stateid as a result, and makes it the current one.
func (c *compound) putState(id stateID) {
	c.current.state = id
	c.w.Uint32(id.seq)
	c.w.Uint64(id.client)
	c.w.Uint32(id.number)
}

// resolve replaces the stateid that stands for the current one.
func (c *compound) resolve(id stateID) stateID {
	if c.minor == 0 || id != currentStateID {
		return id
	} else if c.current.state == anonymousState {
		return invalidState
	}
	return c.current.state
}

// A state is what a stateid stands for. It is guarded by server.mu.
type state struct {
	id    stateID
	owner *owner
	open  *open
	lock  *lockSet // nil in the state of the open itself
}

// advance gives a state its next stateid. Sequence number 0 is special.
func (s *state) advance() stateID {
	s.id.seq = max(s.id.seq+1, 1)
	return s.id
}

type ownerKey struct {
	ofLocks bool
	name    name
}

// An owner is an open owner or a lock owner.
type owner struct {
	client *client
	key    ownerKey

	// Guarded by server.mu.
	states map[fileKey]*state
	users  int    // requests that refer to the owner
	idle   int    // ticks without states and users
	closed uint32 // number of the stateid that the last CLOSE ended, for its retransmission

	// turn orders the owner's requests in version 4.0, and a lock owner's in version 4.1 too.
	turn sync.Mutex
	last *ownerReply
}

// ownerReply is the result of an owner's last request in version 4.0.
type ownerReply struct {
	seq    uint32
	digest uint64
	status status
	result []byte
	file   fileKey // the current file after the request
}

// charge accounts for records that a client has gained or lost. The caller holds mu.
func (s *server) charge(cl *client, n int) {
	if !cl.dropped {
		cl.records += n
		s.records += n
		addr := cl.principal.addr
		if s.recordsAt[addr] += n; s.recordsAt[addr] == 0 {
			delete(s.recordsAt, addr)
		}
	}
}

// crowded reports whether half of a limit on records is used. Lapsed clients then lose theirs, before they hinder
// others. The caller holds mu.
func (s *server) crowded(addr netip.Addr) bool {
	return s.recordsAt[addr] >= maxAddressRecords/2 || s.records >= maxRecords/2
}

// mayGrow reports whether a client may get another record. The caller holds mu.
func (c *compound) mayGrow(cl *client) status {
	if cl.dropped {
		return c.byVersion(errExpired, errBadSession)
	} else if c.recordsAt[cl.principal.addr] >= maxAddressRecords || c.records >= maxRecords {
		c.complain("an NFS client has reached the limit of open files and locks", "client", cl.principal.addr)
		return c.byVersion(errResource, errNoSpc)
	}
	return ok
}

// useOwner finds or creates an owner, which the caller must release.
func (c *compound) useOwner(clientID uint64, key ownerKey) (*owner, status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cl, st := c.findClient(clientID)
	if st != ok {
		return nil, st
	}
	o := cl.owners[key]
	if o == nil {
		if st := c.mayGrow(cl); st != ok {
			return nil, st
		}
		o = &owner{client: cl, key: key, states: map[fileKey]*state{}}
		cl.owners[key] = o
		c.charge(cl, 1)
	}
	o.users++
	return o, ok
}

// useOwnerOf returns the owner of a stateid, which the caller must release.
func (c *compound) useOwnerOf(id stateID) (*owner, status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cl, st := c.clientOf(id)
	if st != ok {
		return nil, st
	}
	o := cl.closed[id.number]
	if s := cl.states[id.number]; s != nil {
		o = s.owner
	} else if o == nil {
		return nil, errBadStateID
	}
	o.users++
	return o, ok
}

func (s *server) release(o *owner) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o.users--
	o.idle = 0
	s.tidy(o)
}

func (o *owner) unused() bool { return o.users == 0 && len(o.states) == 0 }

// tidy forgets an unused owner of version 4.1. One of version 4.0 still has a reply to keep.
func (s *server) tidy(o *owner) {
	if o.client.name.minor > 0 && o.unused() {
		s.dropOwner(o)
	}
}

// ageOwners forgets the owners of a client that have been unused for a lease.
func (s *server) ageOwners(cl *client) {
	for _, o := range cl.owners {
		if o.unused() {
			if o.idle++; o.idle > expiryTicks {
				s.dropOwner(o)
			}
		}
	}
}

func (s *server) dropOwner(o *owner) {
	delete(o.client.owners, o.key)
	delete(o.client.closed, o.closed)
	s.charge(o.client, -1)
}

// addState creates the state of an owner under an open. The caller holds mu and has called mayGrow.
func (s *server) addState(o *owner, op *open, lock *lockSet) *state {
	cl := o.client
	for cl.lastState++; cl.lastState == 0 || cl.states[cl.lastState] != nil; {
		cl.lastState++
	}
	st := &state{id: stateID{client: cl.id, number: cl.lastState}, owner: o, open: op, lock: lock}
	cl.states[st.id.number], o.states[op.file] = st, st
	s.charge(cl, 1)
	return st
}

func (s *server) dropState(st *state) {
	cl := st.owner.client
	if st.lock != nil {
		s.setRanges(st, nil)
		delete(st.open.locks, st)
	}
	delete(cl.states, st.id.number)
	delete(st.owner.states, st.open.file)
	s.charge(cl, -1)
	s.tidy(st.owner)
}

// live reports whether a state has not been dropped. The caller holds mu.
func (s *state) live() bool { return s.owner.client.states[s.id.number] == s }

// clientOf returns the client that a stateid was issued to. The caller holds mu.
func (c *compound) clientOf(id stateID) (*client, status) {
	if id.client == anonymousState.client || id.client == bypassState.client {
		return nil, errBadStateID
	}
	cl, st := c.findClient(id.client)
	if st == errStaleClientID {
		return nil, errStaleStateID
	} else if st == ok && cl.id != id.client {
		return nil, errBadStateID
	}
	return cl, st
}

// findState returns the state of a stateid that is up to date. The caller holds mu.
func (c *compound) findState(id stateID) (*state, status) {
	cl, st := c.clientOf(id)
	if st != ok {
		return nil, st
	}
	s := cl.states[id.number]
	switch {
	case s == nil:
		return nil, errBadStateID
	case id.seq == s.id.seq || id.seq == 0 && c.minor > 0:
		return s, ok
	case int32(id.seq-s.id.seq) < 0:
		return nil, errOldStateID
	}
	return nil, errBadStateID
}

// currentState is like findState, but the state must belong to the current file.
func (c *compound) currentState(id stateID) (*state, status) {
	s, st := c.findState(id)
	if st == ok && s.open.file != c.current.key() {
		return nil, errBadStateID
	}
	return s, st
}

// inOrder runs an owner's request. In version 4.0 it checks the sequence ID, and answers a retransmission
// with the previous result.
func (c *compound) inOrder(o *owner, seq uint32, run func() status) status {
	if c.minor > 0 && !o.key.ofLocks {
		return run()
	}
	o.turn.Lock()
	defer o.turn.Unlock()
	if c.minor > 0 {
		return run()
	}
	digest := c.digest(c.steps[c.index : c.index+1])
	if last := o.last; last != nil && seq == last.seq && digest == last.digest && last.file.share == c.current.key().share {
		c.w.Fixed(last.result)
		c.current.id = last.file.id
		return last.status
	} else if last != nil && seq != last.seq+1 && c.hasStates(o) {
		// An owner without states may start anew, like one that the server has forgotten.
		return errBadSeqID
	}
	start := c.w.Len()
	st := run()
	if st.advancesOwner() {
		o.last = &ownerReply{seq, digest, st, bytes.Clone(c.w.Buf[start:]), c.current.key()}
	}
	return st
}

func (s *server) hasStates(o *owner) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(o.states) > 0
}

// advancesOwner reports whether a request with this result uses up its sequence ID (RFC 7530, section 9.1.7).
func (st status) advancesOwner() bool {
	switch st {
	case errStaleClientID, errStaleStateID, errBadStateID, errBadSeqID, errBadXDR, errResource, errNoFileHandle:
		return false
	}
	return true
}

// onState runs a request of the owner of a stateid on the current file. run gets the stateid.
func (c *compound) onState(id stateID, seq uint32, ofLocks bool, run func(*owner, stateID) status) status {
	if st := c.current.inShare(errBadStateID); st != ok {
		return st
	}
	id = c.resolve(id)
	o, st := c.useOwnerOf(id)
	if st != ok {
		return st
	}
	defer c.release(o)
	if o.key.ofLocks != ofLocks {
		return errBadStateID
	}
	return c.inOrder(o, seq, func() status { return run(o, id) })
}

func decodeTestStateID(r *xdr.Reader, _ uint32) action {
	const size = 16 // bytes of a stateid
	n := r.Limited(maxOpaque)
	ids := xdr.NewReader(r.Fixed(n * size))
	return func(c *compound) status {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.w.Uint32(uint32(n))
		for range n {
			_, st := c.findState(readStateID(ids))
			c.w.Uint32(uint32(st))
		}
		return ok
	}
}

func decodeFreeStateID(r *xdr.Reader, _ uint32) action {
	id := readStateID(r)
	return func(c *compound) status {
		c.mu.Lock()
		defer c.mu.Unlock()
		s, st := c.findState(c.resolve(id))
		if st != ok {
			return st
		} else if s.lock == nil || s.lock.inUse() {
			return errLocksHeld
		}
		c.dropState(s)
		return ok
	}
}
