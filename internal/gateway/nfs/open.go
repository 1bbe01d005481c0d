package nfs

import (
	"net/netip"
	"sync"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// access is a set of the ways to use a file, as share_access and share_deny have it.
type access uint32

const (
	accessRead access = 1 << iota
	accessWrite
	accessBoth = accessRead | accessWrite
)

// readAccess reads share_access without the wishes for delegations that version 4.1 adds.
func readAccess(r *xdr.Reader, minor uint32) access {
	if minor > 0 {
		return access(r.Uint32()) & 0xff
	}
	return access(r.Uint32())
}

type fileKey struct {
	share uint64
	id    sharefs.ID
}

func (o object) key() fileKey {
	if o.export == nil {
		return fileKey{}
	}
	return fileKey{o.export.ID, o.id}
}

// An open is the sum of one owner's OPENs of a file. It is guarded by server.mu until it is dropped.
type open struct {
	file           fileKey
	state          *state
	peer           netip.AddrPort // of the first OPEN
	unsquashed     bool           // an OPEN may have had the rights of root
	access, deny   access
	reader, writer *sharefs.OpenFile // nil until an OPEN asks for that access; they may be the same
	locker         *sharefs.OpenFile // the first of the two, through which all locks are taken
	verifier       uint64            // the write verifier from before the first file was opened
	locks          map[*state]bool
	users          sync.WaitGroup // operations that have borrowed a file
	released       func()         // if set, is called when the files are closed
}

// borrow returns the file for an access, or nil if the open does not include it. The caller holds server.mu,
// and calls users.Done when it has used the file.
func (o *open) borrow(want access) *sharefs.OpenFile {
	if o.access&want == 0 {
		return nil
	}
	o.users.Add(1)
	if want == accessWrite {
		return o.writer
	}
	return o.reader
}

// borrowAny returns some open of a file, or nil. The caller calls users.Done when it has used it.
func (s *server) borrowAny(file fileKey) *open {
	s.mu.Lock()
	defer s.mu.Unlock()
	for o := range s.opens[file.id] {
		if o.file == file {
			o.users.Add(1)
			return o
		}
	}
	return nil
}

// end closes or abandons the files of a dropped open.
func (o *open) end(how func(*sharefs.OpenFile)) {
	o.users.Wait()
	if o.reader != nil {
		how(o.reader)
	}
	if o.writer != nil && o.writer != o.reader {
		how(o.writer)
	}
}

// closeAll closes dropped opens, which releases their locks.
func closeAll(dead []*open) {
	for _, o := range dead {
		o.end((*sharefs.OpenFile).Close)
		if o.released != nil {
			o.released()
		}
	}
}

// dropOpen forgets an open and its locks. The caller holds mu, and closes the open after releasing it.
func (s *server) dropOpen(o *open) {
	for lock := range o.locks {
		s.dropState(lock)
	}
	s.dropState(o.state)
	if delete(s.opens[o.file.id], o); len(s.opens[o.file.id]) == 0 {
		delete(s.opens, o.file.id)
	}
}

// shareable reports whether the share reservations of other owners permit an access and a denial. It drops
// lapsed clients that stand in the way. The caller holds mu.
func (s *server) shareable(id sharefs.ID, self *owner, want, deny access) (dead []*open, permitted bool) {
	for o := range s.opens[id] {
		if other := o.state.owner; other != self && (o.deny&want != 0 || o.access&deny != 0) {
			if !other.client.lapsed() {
				return dead, false
			}
			dead = append(dead, s.dropClient(other.client)...)
		}
	}
	return dead, true
}

// mayShare is shareable for a caller that does not hold mu.
func (s *server) mayShare(id sharefs.ID, self *owner, want, deny access) bool {
	s.mu.Lock()
	dead, permitted := s.shareable(id, self, want, deny)
	s.mu.Unlock()
	closeAll(dead)
	return permitted
}

// openFile opens a file if the user may, or with asOwner also if the user owns it. A client reads a program
// in order to execute it, so execute permission suffices for reading.
func (c *compound) openFile(o object, want access, asOwner bool) (*sharefs.OpenFile, status) {
	read, write := want&accessRead != 0, want&accessWrite != 0
	if !asOwner {
		f, err := o.view.Open(c.ctx, o.id, read, write)
		if st := c.status(err); st != errAccess || write {
			return f, st
		} else if rwx, err := o.view.Access(c.ctx, o.id); err != nil || rwx&0o1 == 0 {
			return nil, st
		}
	}
	f, err := o.view.OpenAsOwner(c.ctx, o.id, read, write)
	return f, c.status(err)
}

// The values of createmode4.
const (
	createUnchecked = iota
	createGuarded
	createExclusive
	createExclusive41
)

// The values of open_claim_type4.
const (
	claimName = iota
	claimPrevious
	claimDelegation
	claimPreviousDelegation
	claimHandle // this and the rest are of version 4.1
	claimDelegationByHandle
	claimPreviousDelegationByHandle
)

type openArgs struct {
	access, deny access
	create       bool
	how          int
	verifier     uint64
	attrs        newAttrs
	claim        int
	name         string
}

func decodeOpen(r *xdr.Reader, minor uint32) action {
	seq := r.Uint32()
	a := openArgs{access: readAccess(r, minor), deny: access(r.Uint32())}
	clientID, key := r.Uint64(), ownerKey{name: readOwnerName(r)}
	if a.create = r.Bool(); a.create {
		if a.how = r.Limited([...]int{createExclusive, createExclusive41}[min(minor, 1)]); a.how >= createExclusive {
			a.verifier = r.Uint64()
		}
		if a.how != createExclusive {
			a.attrs = readNewAttrs(r, minor)
		}
	}
	switch a.claim = r.Limited([...]int{claimPreviousDelegation, claimPreviousDelegationByHandle}[min(minor, 1)]); a.claim {
	case claimName, claimPreviousDelegation:
		a.name = readName(r)
	case claimPrevious:
		r.Uint32() // the kind of delegation
	case claimDelegation:
		readStateID(r)
		readName(r)
	case claimDelegationByHandle:
		readStateID(r)
	}
	return func(c *compound) status {
		if !c.current.valid {
			return errNoFileHandle
		}
		o, st := c.useOwner(clientID, key)
		if st != ok {
			return st
		}
		defer c.release(o)
		return c.inOrder(o, seq, func() status { return c.open(o, a) })
	}
}

func (a openArgs) check() status {
	switch {
	case a.access == 0 || a.access > accessBoth || a.deny > accessBoth:
		return errInval
	case a.claim != claimName && a.claim != claimPrevious && a.claim != claimHandle:
		return errNotSupp
	case a.create && a.claim == claimHandle:
		return errInval
	case a.how == createExclusive41 && a.attrs.refusal == ok && !a.attrs.asked.within(exclusiveAttrs):
		return errInval
	}
	return a.attrs.refusal
}

// A target is the file that an OPEN has found or created.
type target struct {
	object
	attr    sharefs.File
	change  dirChange // zero unless the OPEN may create
	created bool      // by this request, or by an earlier copy of it
	changed bool      // the request has changed the directory
	set     bitmap
}

func (c *compound) open(o *owner, a openArgs) status {
	reclaim := a.claim == claimPrevious
	if st := first(a.check(), c.checkGrace(o.client, reclaim)); st != ok {
		return st
	}
	t, st := c.findTarget(o.client, a)
	if st == ok {
		st = c.needRegular(t.attr, errSymlink)
	}
	if st != ok {
		return st
	}
	// The creator may open a file whatever its mode, and so may an owner who had it open before a takeover.
	verifier := c.ep.Files.Verifier()
	f, st := c.openFile(t.object, a.access, t.created || reclaim)
	if st == errStale && a.claim == claimName {
		return errDelay // the name has just been replaced or removed
	} else if st != ok {
		return st
	}
	if a.claim == claimName && !t.created && a.attrs.Mask&meta.SetSize != 0 && a.attrs.Size == 0 {
		t.set, st = bitmapOf(attrSize), c.truncateOnOpen(o, t, f, a)
	}
	var id stateID
	kept := false
	if st == ok {
		st = c.locked(func() (dead []*open, st status) {
			var permitted bool
			if dead, permitted = c.shareable(t.id, o, a.access, a.deny); !permitted {
				return dead, errShareDenied
			}
			id, kept, st = c.addOpen(o, t.object, f, verifier, a)
			return dead, st
		})
	}
	if !kept {
		f.Close()
	}
	if st == errShareDenied && reclaim {
		return errReclaimConflict
	} else if st != ok {
		return st
	}
	c.writeOpen(t, id)
	return ok
}

// writeOpen writes the result of OPEN. It never asks for OPEN_CONFIRM, which guards against requests that a
// network delays for longer than TCP does.
func (c *compound) writeOpen(t target, id stateID) {
	const posixLocks, noDelegation = 0x4, 0x0
	dir := c.current
	c.current = t.object
	c.putState(id)
	if t.changed {
		c.writeChange(t.change)
	} else {
		var change uint64
		if dir.id != t.id {
			f, _ := c.stat(dir) // after a failure, change 0 only makes the client ask again
			change = f.Change()
		}
		c.w.Bool(true)
		c.w.Uint64(change)
		c.w.Uint64(change)
	}
	c.w.Uint32(posixLocks)
	t.set.write(c.w)
	c.w.Uint32(noDelegation)
}

func (c *compound) findTarget(cl *client, a openArgs) (t target, st status) {
	switch {
	case a.claim != claimName:
		t.object = c.current
		t.attr, st = c.stat(c.current)
	case a.create:
		return c.createTarget(cl, a)
	default:
		t.object, t.attr, st = c.child(a.name)
	}
	return t, st
}

// addOpen records an OPEN, and reports whether it keeps f. The caller holds mu.
func (c *compound) addOpen(o *owner, file object, f *sharefs.OpenFile, verifier uint64, a openArgs) (id stateID, kept bool, st status) {
	s := o.states[file.key()]
	if s == nil {
		if st := c.mayGrow(o.client); st != ok {
			return id, false, st
		}
		op := &open{file: file.key(), peer: c.call.Peer, locker: f, verifier: verifier, locks: map[*state]bool{}}
		s = c.addState(o, op, nil)
		op.state = s
		if c.opens[file.id] == nil {
			c.opens[file.id] = map[*open]bool{}
		}
		c.opens[file.id][op], c.opened[file.export] = true, true
	}
	op := s.open
	op.access |= a.access
	op.deny |= a.deny
	op.unsquashed = op.unsquashed || file.export.NoRootSquash
	if a.access&accessRead != 0 && op.reader == nil {
		op.reader, kept = f, true
	}
	if a.access&accessWrite != 0 && op.writer == nil {
		op.writer, kept = f, true
	}
	return s.advance(), kept, ok
}

func decodeOpenDowngrade(r *xdr.Reader, minor uint32) action {
	id, seq, want, deny := readStateID(r), r.Uint32(), readAccess(r, minor), access(r.Uint32())
	return func(c *compound) status {
		return c.onState(id, seq, false, func(_ *owner, id stateID) status {
			c.mu.Lock()
			defer c.mu.Unlock()
			s, st := c.currentState(id)
			if st != ok {
				return st
			} else if want == 0 || want&^s.open.access != 0 || deny&^s.open.deny != 0 {
				return errInval
			}
			s.open.access, s.open.deny = want, deny // the files stay open, because locks may depend on them
			c.putState(s.advance())
			return ok
		})
	}
}

func decodeClose(r *xdr.Reader, _ uint32) action {
	seq, id := r.Uint32(), readStateID(r)
	return func(c *compound) status {
		return c.onState(id, seq, false, func(o *owner, id stateID) status {
			return c.locked(func() ([]*open, status) {
				s, st := c.currentState(id)
				if st != ok {
					return nil, st
				}
				c.dropOpen(s.open)
				if c.minor > 0 {
					c.putState(invalidState)
				} else {
					delete(o.client.closed, o.closed)
					o.closed, o.client.closed[id.number] = id.number, o
					c.putState(s.advance())
				}
				return []*open{s.open}, ok
			})
		})
	}
}
