package nfs

import (
	"fmt"
	"math"
	"net/netip"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

const toEnd = math.MaxUint64

func TestOpenState(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, s *testServer, c *testClient) {
		c.open(errNoEnt, "owner", "f", accessRead, 0, existing)
		f := c.open(ok, "owner", "f", accessRead, 0, unchecked(0o666))
		f.write(errOpenMode, 0, unstable, "x")
		upgraded := c.open(ok, "owner", "f", accessWrite, accessWrite, existing)
		equal(t, "stateid after an upgrade", upgraded.id, stateID{2, c.id, f.id.number})
		f.read(errOldStateID, 0, 1)
		f.id.seq = 3
		f.read(errBadStateID, 0, 1)
		f = upgraded
		f.write(ok, 0, unstable, "content")

		other := s.mount(c.minor, "b")
		truncate := encode(true, createUnchecked, attrs(attrSize, uint64(0)))
		other.open(errShareDenied, "owner", "f", accessWrite, 0, truncate)
		other.open(errShareDenied, "owner", "f", accessRead, accessRead, existing)
		other.open(errExist, "owner", "f", accessRead, 0, encode(true, createGuarded, noAttrs))
		other.want(errLocked, putFH(f.handle), encode(opWrite, anonymousState, uint64(0), unstable, "x"))
		equal(t, "size after a refused truncation", c.attr(f.handle, attrSize).Uint64(), 7)

		c.want(errInval, putFH(f.handle), encode(opOpenDowngrade, f.id, c.nextSeq("owner"), accessRead, accessRead))
		f.id = readStateID(c.want(ok, putFH(f.handle), encode(opOpenDowngrade, f.id, c.nextSeq("owner"), accessRead, 0)))
		f.write(errOpenMode, 0, unstable, "x")
		other.open(ok, "owner", "f", accessWrite, 0, truncate).close()
		equal(t, "size after a truncation", c.attr(f.handle, attrSize).Uint64(), 0)

		f.close()
		f.read(errBadStateID, 0, 1)
		s.elapse(expiryTicks + 1)
		equal(t, "records after all files were closed", s.tally(), 0)
	})
}

func TestRetransmissions(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, s *testServer, c *testClient) {
		c.twice(s, putFH(c.root), mkdir("d", 0o755))
		c.twice(s, putFH(c.root), encode(opSaveFH), encode(opRename, "d", "e"))
		c.twice(s, putFH(c.root), encode(opRemove, "e"))
		c.want(errNoEnt, putFH(c.root), encode(opRemove, "e"))
		guarded := c.openOp("owner", accessBoth, 0, encode(true, createGuarded, noAttrs), byName("f"))
		f := c.opened("owner", c.twice(s, putFH(c.root), guarded, encode(opGetFH)))
		for offset := range uint64(2) {
			f.lockID = readStateID(c.twice(s, putFH(f.handle), f.lockOp(lockWrite, false, offset, 1)))
		}
		equal(t, "sequence number of the locks", f.lockID.seq, 2)
		c.twice(s, putFH(f.handle), f.closeOp())
	})
}

func TestReplyCache(t *testing.T) {
	var rc replyCache
	isNew := func(xid uint32, port uint16) bool {
		_, first := rc.begin(replyKey{peer: netip.AddrPortFrom(netip.IPv6Loopback(), port), xid: xid}, replyLifetime)
		return first
	}
	for xid := range uint32(cachedReplies + 2) {
		isNew(xid, 1)
	}
	equal(t, "a recent request is new", isNew(9, 1), false)
	equal(t, "another port's request is new", isNew(9, 2), true)
	equal(t, "the oldest request is new", isNew(0, 1), true)
	for _, e := range rc.entries {
		e.began = e.began.Add(-2 * replyLifetime)
	}
	equal(t, "an expired request is new", isNew(9, 1), true)
	equal(t, "entries", len(rc.entries), 1)
}

func TestSequenceIDs(t *testing.T) {
	t.Parallel()
	c := newRig(t).serve(0).mount(0, "a")
	f := c.create("f")
	c.openSeq["owner"]++
	c.open(errBadSeqID, "owner", "f", accessRead, 0, existing)
	c.openSeq["owner"] = 0
	c.open(errBadSeqID, "owner", "g", accessRead, 0, existing) // the last ID, but another request
	c.open(errNoEnt, "owner", "g", accessRead, 0, existing)    // a failure uses its ID up
	f.lock(ok, lockRead, 0, 1)
	f.lockSeq++
	f.lock(errBadSeqID, lockRead, 0, 1)
	f.lockSeq -= 2
	release := encode(opReleaseLockOwner, c.id, "locker of owner")
	c.want(errLocksHeld, release)
	f.unlock(0, toEnd)
	c.want(ok, release)
	f.lock(errBadStateID, lockRead, 0, 1)
	f.close()
}

func TestSessions(t *testing.T) {
	t.Parallel()
	s := newRig(t).serve(0)
	c := s.dial(1, "a", 1)
	c.want(errOpNotInSession, encode(opPutRootFH))
	c.want(errNotOnlyOp, c.hello(), encode(opPutRootFH))
	c.introduce()
	c.root = c.handle(encode(opPutRootFH), encode(opLookup, "s"))
	c.open(errGrace, "owner", "f", accessBoth, 0, unchecked(0o644))
	c.reclaimComplete()
	c.want(errCompleteAlready, encode(opReclaimComplete, false))
	c.want(errNotSupp, encode(opRenew, c.id))
	c.want(errNoFileHandle, putFH(c.root), encode(opSecInfoNoName, 0), encode(opGetFH))
	c.want(ok, putFH(c.root), c.openOp("owner", accessBoth, 0, unchecked(0o644), byName("f")),
		encode(opWrite, currentStateID, uint64(0), unstable, string(make([]byte, 9000))), encode(opClose, 0, currentStateID))

	f := c.create("f")
	f.lock(ok, lockWrite, 0, 1)
	c.want(errLocksHeld, encode(opFreeStateID, f.lockID))
	f.unlock(0, 1)
	c.want(ok, encode(opFreeStateID, f.lockID))
	equal(t, "TEST_STATEID", string(c.want(ok, encode(opTestStateID, 2, f.id, f.lockID)).Rest()), string(encode(2, 0, int(errBadStateID))))

	session := c.session
	c.session = nil
	sequence := func(seq, slot int, cache bool) raw { return encode(opSequence, session, seq, slot, 0, cache) }
	read := encode(opRead, f.id, uint64(0), 9000)
	c.want(errBadSlot, sequence(1, 4, false))
	c.want(errSeqMisordered, sequence(0, 1, false))
	c.want(errSeqMisordered, sequence(2, 1, false))
	c.want(ok, sequence(1, 1, false), putFH(f.handle), read)
	c.want(errRetryUncachedRep, sequence(1, 1, false), putFH(f.handle), read)
	c.want(errSeqFalseRetry, sequence(1, 1, false), putFH(c.root))
	c.want(errRepTooBigToCache, sequence(2, 1, true), putFH(f.handle), read, read)
	c.want(errSequencePos, sequence(3, 1, false), sequence(1, 2, false))
	c.want(ok, encode(opBindConnToSession, session, 3, false))

	equal(t, "session of a repeated CREATE_SESSION", string(c.want(ok, createSession(c.id, 1)).Fixed(16)), string(session))
	c.want(errSeqMisordered, createSession(c.id, 3))
	c.want(ok, sequence(4, 1, false), putFH(f.handle), f.closeOp())
	equal(t, "records", s.tally(), 0)
	c.want(errClientIDBusy, encode(opDestroyClientID, c.id))
	c.want(ok, encode(opDestroySession, session))
	c.want(errBadSession, sequence(5, 1, false))
	c.want(ok, encode(opDestroyClientID, c.id))
	c.want(errStaleClientID, createSession(c.id, 2))
}

func TestLocks(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, s *testServer, c *testClient) {
		f, g := c.create("f"), s.mount((c.minor+1)%(maxMinor+1), "b").create("f")
		_, file := r.direct(1, "f")
		f.lock(errInval, lockWrite, 0, 0)
		f.lock(errInval, lockWrite, toEnd-1, 5)
		f.lock(ok, lockWrite, 10, toEnd)
		equal(t, "locked for the other node", r.lockedByOthers(file.ID), true)
		denied := g.lock(errDenied, lockReadWait, 20, 1)
		equal(t, "conflict", string(denied.Rest()), string(encode(uint64(10), uint64(toEnd), lockWrite, uint64(0), "")))
		test := func(c *testClient) raw {
			return encode(opLockT, lockWrite, uint64(20), uint64(1), c.id, "locker of owner")
		}
		c.want(ok, putFH(f.handle), test(c))
		g.c.want(errDenied, putFH(f.handle), test(g.c))

		f.unlock(20, 1)
		g.lock(ok, lockRead, 20, 1)
		g.lock(errDenied, lockRead, 20, 2)
		f.lock(ok, lockRead, 20, 1)
		c.open(ok, "reader", "f", accessRead, 0, existing).lock(errOpenMode, lockWrite, 0, 1)
		f.close()
		g.lock(ok, lockWrite, 0, toEnd)
		g.unlock(0, toEnd)
		equal(t, "locked after unlocking", r.lockedByOthers(file.ID), false)
	})
}

func TestLeases(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, s *testServer, c *testClient) {
		f, g := c.create("f"), s.mount(c.minor, "b").create("f")
		idle := s.mount(c.minor, "idle").create("f")
		denier := s.mount(c.minor, "denier").open(ok, "owner", "denied", accessBoth, accessBoth, unchecked(0o666))
		f.lock(ok, lockWrite, 0, toEnd)
		for range 3 {
			s.elapse(leaseTicks)
			c.renew(ok)
			g.lock(errDenied, lockWrite, 0, 1)
		}
		s.elapse(expiryTicks + 1)
		g.lock(ok, lockWrite, 0, 1)
		expired := c.byVersion(errExpired, errBadSession)
		f.write(expired, 0, unstable, "without the lock")
		c.renew(expired)

		// A silent client without locks keeps its state until somebody needs it.
		idle.write(ok, 0, unstable, "x")
		g.c.create("denied")
		denier.read(expired, 0, 1)
		s.elapse(courtesyTicks + 1)
		equal(t, "records", s.tally(), 0)
	})
}

func TestClientRestart(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, s *testServer, c *testClient) {
		c.create("f").lock(ok, lockWrite, 0, toEnd)
		_, file := r.direct(1, "f")
		twin := s.dial(c.minor, "a", 2)
		twin.verifier = 7
		twin.want(errClidInUse, twin.hello())

		id := c.id
		c.introduce()
		equal(t, "client ID without a restart", c.id, id)
		equal(t, "locked without a restart", r.lockedByOthers(file.ID), true)
		c.verifier++
		c.introduce()
		equal(t, "locked after a restart", r.lockedByOthers(file.ID), false)
	})
}

func TestLimits(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, s *testServer, c *testClient) {
		f := c.create("f")
		for i := range maxAddressClients + 10 {
			tool := *c
			tool.name, tool.session = fmt.Sprint("tool", i), nil
			tool.want(ok, tool.hello())
		}
		s.mu.Lock()
		clients := len(s.clients)
		s.charge(s.clients[c.id], maxAddressRecords)
		s.mu.Unlock()
		equal(t, "clients", clients, maxAddressClients)
		f.write(ok, 0, unstable, "the client with state was kept")
		c.open(c.byVersion(errResource, errNoSpc), "another", "f", accessRead, 0, existing)
	})
}

func TestClientsOfAnAddressShareItsLimit(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, s *testServer, c *testClient) {
		c.create("f")
		s.mu.Lock()
		s.charge(s.clients[c.id], maxAddressRecords)
		s.mu.Unlock()
		same := s.mount(c.minor, "same address")
		same.open(c.byVersion(errResource, errNoSpc), "o", "f", accessRead, 0, existing)
		other := s.mountFrom(c.minor, "other address", 2).create("g")

		// All leases lapse, but only the client that hinders another loses its state.
		s.elapse(expiryTicks + 1)
		same.open(ok, "o", "f", accessRead, 0, existing)
		other.write(ok, 0, unstable, "x")
	})
}

func TestShareRemoval(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, s *testServer, c *testClient) {
		r.share("last", nil)
		f := c.create("f")
		f.lock(ok, lockWrite, 0, toEnd)
		_, file := r.direct(1, "f")
		c.root = c.handle(encode(opPutRootFH), encode(opLookup, "last"))
		g := c.create("g")
		g.lock(ok, lockWrite, 0, toEnd)
		last := must(r.view(1).Walk(t.Context(), fmt.Sprint("last", r.domain, "/g")))

		r.remove["s"]()
		f.write(errStale, 0, fileSync, "x")
		s.elapse(1)
		equal(t, "locked in the removed share", r.lockedByOthers(file.ID), false)
		equal(t, "locked in the other share", r.lockedByOthers(last.ID), true)

		// With its last share the server stops, and has no successor to leave locks to.
		r.remove["last"]()
		g.write(errStale, 0, fileSync, "x")
		s.stop()
		equal(t, "error of Serve", s.err, nil)
		testenv.Await(t, "the last lock to end", func() bool { return !r.lockedByOthers(last.ID) })
	})
}

func TestTakeover(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, old *testServer, c *testClient) {
		f, lost := c.create("f"), old.mount(c.minor, "absent").create("lost")
		f.lock(ok, lockWrite, 0, 10)
		lost.lock(ok, lockWrite, 0, toEnd)
		verifier := f.write(ok, 0, fileSync, "stable")
		exclusive := encode(true, createExclusive, uint64(42))
		made := c.open(ok, "owner", "made", accessBoth, 0, exclusive)
		_, file := r.direct(1, "f")
		_, lostFile := r.direct(1, "lost")

		if c.minor == 0 {
			old.stop() // the other version finds the old server still running
		}
		s := r.serve(1)
		other := s.mount(c.minor, "b")
		if c.minor > 0 {
			lost.c.send(lost.c.request(putFH(lost.handle), lost.lockOp(lockRead, false, 0, 1))) // it learns that it is fenced
		}
		if <-old.done; (old.err == nil) != (c.minor == 0) {
			t.Errorf("the old server returned %v", old.err)
		}
		g := other.create("f")
		g.lock(errDenied, lockWrite, 0, 1)
		other.open(errExist, "owner", "made", accessBoth, 0, exclusive)

		c.connect(s, 1)
		f.write(c.byVersion(errStaleStateID, errBadSession), 0, unstable, "x")
		c.renew(c.byVersion(errStaleClientID, errBadSession))
		c.introduce()
		f.reclaim(ok)
		f.change(ok, f.lockOp(lockWrite, true, 0, 10))
		f.change(errReclaimBad, f.lockOp(lockWrite, true, 10, 10))
		c.reclaimComplete()
		equal(t, "handle of a repeated exclusive create", c.open(ok, "owner", "made", accessBoth, 0, exclusive).handle, made.handle)
		c.open(errExist, "owner", "made", accessBoth, 0, encode(true, createExclusive, uint64(43)))
		if got, _ := f.read(ok, 0, 100); got != "stable" || f.write(ok, 0, unstable, "x") == verifier {
			t.Errorf("read %q, or the verifier is unchanged", got)
		}

		equal(t, "an absent client's lock during grace", r.lockedByOthers(lostFile.ID), true)
		for range graceTicks / leaseTicks {
			s.elapse(leaseTicks)
			c.renew(ok)
		}
		testenv.Await(t, "an absent client's lock to end", func() bool { return !r.lockedByOthers(lostFile.ID) })
		equal(t, "the reclaimed lock after grace", r.lockedByOthers(file.ID), true)
		lost.c.connect(s, 1)
		lost.c.introduce()
		lost.reclaim(errNoGrace)
		f.unlock(0, 10)
		g.lock(ok, lockWrite, 0, 1)
	})
}

// Linux sends GETATTR before CLOSE, and does not repeat a CLOSE that a stale handle has prevented.
func TestOpenFileRemovedByAnotherNode(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, _ *testServer, c *testClient) {
		f := c.create("f")
		f.write(ok, 0, fileSync, "old")
		view, dir := r.direct(1, "")
		equal(t, "error", view.Remove(t.Context(), dir.ID, "f"), nil)

		f.write(ok, 3, unstable, "er")
		c.want(ok, putFH(f.handle), encode(opCommit, uint64(0), 0))
		equal(t, "links", c.attr(f.handle, attrNumLinks).Uint32(), 0)
		equal(t, "size", c.attr(f.handle, attrSize).Uint64(), 5)
		c.want(errStale, putFH(f.handle), encode(opRead, anonymousState, uint64(0), 1))
		getAttr := encode(opGetAttr, bitmapOf(attrChange))
		c.want(ok, putFH(f.handle), getAttr, f.closeOp())
		c.want(errStale, putFH(f.handle), getAttr)
	})
}

func TestUnlockingAtTheLimit(t *testing.T) {
	inVersions(t, func(t *testing.T, _ *rig, s *testServer, c *testClient) {
		f := c.create("f")
		f.lock(ok, lockWrite, 0, 10)
		s.mu.Lock()
		s.charge(s.clients[c.id], maxAddressRecords)
		s.mu.Unlock()
		split := encode(opLockU, lockWrite, f.lockSeq+1, f.lockID, uint64(5), uint64(1))
		f.change(c.byVersion(errResource, errNoSpc), split)
		f.unlock(0, 5)
		f.unlock(0, toEnd)
	})
}

func TestStrangersLeaveNoReplies(t *testing.T) {
	t.Parallel()
	s := newRig(t).serve(0)
	s.dial(0, "stranger", 9).want(errAccess, encode(opPutRootFH), encode(opRemove, "f"))
	s.replies.mu.Lock()
	defer s.replies.mu.Unlock()
	equal(t, "cached replies", len(s.replies.entries), 0)
}
