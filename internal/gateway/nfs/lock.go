package nfs

import (
	"crypto/sha256"
	"encoding/binary"
	"math"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// The values of nfs_lock_type4. Clients that want to wait ask again, so the server treats all alike.
const (
	lockRead = iota + 1
	lockWrite
	lockReadWait
	lockWriteWait
)

// A lockSet is the locks of one lock owner on one file, under the open through which it first locked it.
// It is guarded by server.mu.
type lockSet struct {
	owner   uint64      // the owner's number in the volume
	held    []meta.Lock // all recorded as read locks, because only the volume decides about conflicts
	pending bool        // a request is changing the locks
}

func (l *lockSet) inUse() bool { return l.pending || len(l.held) > 0 }

// setRanges replaces the ranges of a lock state and accounts for them. The caller holds mu.
func (s *server) setRanges(st *state, held []meta.Lock) {
	more := len(held) - len(st.lock.held)
	st.lock.held = held
	st.owner.client.ranges += more
	s.charge(st.owner.client, more)
}

// volumeOwner numbers a lock owner for the volume, alike on all servers of the domain.
func volumeOwner(locker *owner, file fileKey) uint64 {
	var w xdr.Writer
	w.Fixed(locker.client.name.name[:])
	w.Uint64(locker.client.verifier)
	w.Uint64(file.share)
	w.Fixed(locker.key.name[:])
	h := sha256.Sum256(w.Buf)
	return binary.BigEndian.Uint64(h[:])
}

// lockArgs is a lock as a client describes it.
type lockArgs struct {
	start, end uint64 // inclusive
	write      bool
	refusal    status
}

func readLockType(r *xdr.Reader) (write bool) {
	kind := r.Limited(lockWriteWait)
	if kind < lockRead {
		r.Fail()
	}
	return kind == lockWrite || kind == lockWriteWait
}

func readLockRange(r *xdr.Reader, write bool) lockArgs {
	offset, length := r.Uint64(), r.Uint64()
	a := lockArgs{start: offset, end: meta.LockEnd, write: write}
	switch {
	case length == 0 || length != math.MaxUint64 && offset+length < offset:
		a.refusal = errInval
	case offset > meta.LockEnd:
		a.refusal = errBadRange
	case length != math.MaxUint64:
		a.end = min(offset+length-1, meta.LockEnd)
	}
	return a
}

func (c *compound) volumeLock(owner uint64, a lockArgs) sharefs.Lock {
	return sharefs.Lock{Domain: c.ep.Domain, Owner: owner, Start: a.start, End: a.end, Write: a.write}
}

// deny writes the lock that is in the way. Its holder may be a program on a node, so no owner is named.
func (c *compound) deny(l sharefs.Lock) status {
	length, kind := l.End-l.Start+1, uint32(lockRead)
	if l.End == meta.LockEnd {
		length = math.MaxUint64
	}
	if l.Write {
		kind = lockWrite
	}
	c.w.Uint64(l.Start)
	c.w.Uint64(length)
	c.w.Uint32(kind)
	c.w.Uint64(0)
	c.w.Opaque(nil)
	return errDenied
}

func decodeLock(r *xdr.Reader, _ uint32) action {
	write, reclaim := readLockType(r), r.Bool()
	a := readLockRange(r, write)
	if newOwner := r.Bool(); !newOwner {
		id, seq := readStateID(r), r.Uint32()
		return func(c *compound) status {
			return c.onState(id, seq, true, func(o *owner, id stateID) status {
				return c.lock(o, a, reclaim, func() (*state, status) { return c.currentState(id) })
			})
		}
	}
	openSeq, openID, lockSeq := r.Uint32(), readStateID(r), r.Uint32()
	clientID, key := r.Uint64(), ownerKey{true, readOwnerName(r)}
	return func(c *compound) status {
		return c.onState(openID, openSeq, false, func(opener *owner, openID stateID) status {
			if c.minor == 0 && clientID != opener.client.id {
				return errBadStateID
			}
			locker, st := c.useOwner(clientID, key)
			if st != ok {
				return st
			}
			defer c.release(locker)
			locker.turn.Lock()
			defer locker.turn.Unlock()
			st = c.lock(locker, a, reclaim, func() (*state, status) { return c.lockStateUnder(openID, locker) })
			if st.advancesOwner() {
				locker.last = &ownerReply{seq: lockSeq} // the open owner keeps the reply
			}
			return st
		})
	}
}

// lockStateUnder finds or creates a lock owner's state under an open. The caller holds mu.
func (c *compound) lockStateUnder(openID stateID, locker *owner) (*state, status) {
	opened, st := c.currentState(openID)
	if st != ok {
		return nil, st
	}
	op := opened.open
	if s := locker.states[op.file]; s != nil && (s.open == op || s.lock.inUse()) {
		return s, ok
	} else if s != nil {
		c.dropState(s) // the client has given the name to a new owner
	}
	if st := c.mayGrow(locker.client); st != ok {
		return nil, st
	}
	s := c.addState(locker, op, &lockSet{owner: volumeOwner(locker, op.file)})
	op.locks[s] = true
	return s, ok
}

func (c *compound) lock(locker *owner, a lockArgs, reclaim bool, find func() (*state, status)) status {
	if st := first(a.refusal, c.checkGrace(locker.client, reclaim)); st != ok {
		return st
	}
	return c.changeLocks(a, true, find, func(f *sharefs.OpenFile, l sharefs.Lock) status {
		if reclaim {
			err := f.Reclaim(c.ctx, l)
			if errs.Has(err, errs.NotFound) {
				return errReclaimBad
			}
			return c.status(err)
		}
		conflict, err := f.Lock(c.ctx, l)
		if errs.Has(err, errs.LockHeld) {
			return c.deny(conflict)
		}
		return c.status(err)
	})
}

// changeLocks locks or unlocks a range in the volume, records that, and writes the new stateid. The caller has
// the lock owner's turn. find runs under mu.
func (c *compound) changeLocks(a lockArgs, locked bool, find func() (*state, status), change func(*sharefs.OpenFile, sharefs.Lock) status) status {
	need, record := accessRead, meta.Lock{Kind: meta.LockPosix, Start: a.start, End: a.end, Type: syscall.F_RDLCK}
	if !locked {
		record.Type = syscall.F_UNLCK
	} else if a.write {
		need = accessWrite
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s, st := find()
	if st != ok {
		return st
	}
	held, _, fits := meta.WithLock(s.lock.held, record)
	switch {
	case locked && s.open.access&need == 0:
		st = errOpenMode
	case need == accessWrite && c.current.export.ReadOnly:
		st = errROFS
	case !fits, len(held) > meta.MaxLocks: // an unlock that splits a range always fits
		st = errFBig
	case locked, len(held) > len(s.lock.held):
		st = c.mayGrow(s.owner.client)
	}
	if st == ok {
		s.lock.pending = true
		s.open.users.Add(1)
		c.mu.Unlock()
		st = change(s.open.locker, c.volumeLock(s.lock.owner, a))
		s.open.users.Done()
		c.mu.Lock()
		s.lock.pending = false
	}
	switch {
	case !s.live():
		return c.byVersion(errExpired, errBadStateID)
	case st == ok:
		c.setRanges(s, held)
		c.putState(s.advance())
	case s.id.seq == 0:
		c.dropState(s) // the client has not learned its stateid
	}
	if st == errFBig { // the file has too many locks
		return c.byVersion(errResource, errNoSpc)
	}
	return st
}

func decodeLockU(r *xdr.Reader, _ uint32) action {
	readLockType(r)
	seq, id, a := r.Uint32(), readStateID(r), readLockRange(r, false)
	return func(c *compound) status {
		return c.onState(id, seq, true, func(_ *owner, id stateID) status {
			if a.refusal != ok {
				return a.refusal
			}
			find := func() (*state, status) { return c.currentState(id) }
			return c.changeLocks(a, false, find, func(f *sharefs.OpenFile, l sharefs.Lock) status {
				return c.status(f.Unlock(c.ctx, l))
			})
		})
	}
}

func decodeLockT(r *xdr.Reader, _ uint32) action {
	a := readLockRange(r, readLockType(r))
	clientID, key := r.Uint64(), ownerKey{true, readOwnerName(r)}
	return func(c *compound) status {
		if st := first(c.regular(), a.refusal); st != ok {
			return st
		}
		owner := random() // an owner without locks, unless the client's has some
		c.mu.Lock()
		cl, st := c.findClient(clientID)
		if st == ok && cl.owners[key] != nil {
			if s := cl.owners[key].states[c.current.key()]; s != nil {
				owner = s.lock.owner
			}
		}
		c.mu.Unlock()
		if st != ok {
			return st
		}
		f, st := c.openFile(c.current, 0, false)
		if st != ok {
			return st
		}
		defer f.Close()
		conflict, found, err := f.TestLock(c.ctx, c.volumeLock(owner, a))
		if found && err == nil {
			return c.deny(conflict)
		}
		return c.status(err)
	}
}

func decodeReleaseLockOwner(r *xdr.Reader, _ uint32) action {
	clientID, key := r.Uint64(), ownerKey{true, readOwnerName(r)}
	return func(c *compound) status {
		c.mu.Lock()
		defer c.mu.Unlock()
		cl, st := c.findClient(clientID)
		if st != ok || cl.owners[key] == nil {
			return st
		}
		o := cl.owners[key]
		for _, s := range o.states {
			if s.lock.inUse() {
				return errLocksHeld
			}
		}
		for _, s := range o.states {
			c.dropState(s)
		}
		if o.unused() {
			c.dropOwner(o)
		}
		return ok
	}
}
