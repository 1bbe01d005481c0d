package nfs

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

func TestChangesAreDurable(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	c := r.serve(0).mount(2, "a")
	f, node := c.create("f"), r.cluster.Nodes[0]
	// A node that cannot reach the leader can settle only if nothing is pending.
	pending := func() bool {
		node.Cut(true)
		defer node.Cut(false)
		return node.Client.Settle(t.Context()) != nil
	}
	dir, file := putFH(c.root), putFH(f.handle)
	write := func(stable int) raw { return encode(opWrite, f.id, uint64(0), stable, "data") }
	for i, ops := range [][]raw{
		{file, write(dataSync)},
		{file, write(unstable), encode(opCommit, uint64(0), 0)},
		{file, setAttr(anonymousState, attrMode, 0o640)},
		{file, setAttr(f.id, attrSize, uint64(2))},
		{dir, c.openOp("o", accessBoth, 0, encode(true, createUnchecked, attrs(attrSize, uint64(0))), byName("f"))},
		{dir, c.openOp("o", accessBoth, 0, unchecked(0o644), byName("g"))},
		{dir, c.openOp("o", accessBoth, 0, encode(true, createExclusive, uint64(1)), byName("h"))},
		{file, encode(opAllocate, f.id, uint64(0), uint64(9))},
		{file, write(unstable), encode(opDeallocate, f.id, uint64(1), uint64(1))},
		{file, encode(opSetXattr, setEither, "a", "")},
		{file, encode(opRemoveXattr, "a")},
		{dir, mkdir("d", 0o755)},
		{file, encode(opSaveFH), dir, encode(opLink, "l")},
		{dir, encode(opSaveFH), encode(opRename, "g", "i")},
		{dir, encode(opRemove, "i")},
	} {
		if c.want(ok, ops...); pending() {
			t.Fatalf("request %d has left a change pending", i)
		}
	}
}

func TestSnapshots(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := r.serve(0)
	c := s.mount(1, "a")
	f := c.create("f")
	past, fsids := map[string]string{}, map[string]bool{string(c.attr(f.handle, attrFSID).Rest()): true}
	for _, name := range []string{"one", "two"} {
		f.write(ok, 0, fileSync, name)
		r.cluster.Snapshot(sharefstest.Root, name)
		past[name] = c.lookup(c.lookup(c.lookup(c.root, ".snapshot"), name), "f")
		fsids[string(c.attr(past[name], attrFSID).Rest())] = true
	}
	equal(t, "distinct file system IDs", len(fsids), 3)
	s.stop()
	c = r.serve(1).mount(1, "a")
	for name, handle := range past {
		old := &testFile{c: c, handle: handle}
		got, _ := old.read(ok, 0, 10)
		equal(t, "content on the other node", got, name)
		old.write(errROFS, 0, unstable, "x")
	}
	r.cluster.DropSnapshot(sharefstest.Root, "one")
	c.want(errStale, putFH(past["one"]), encode(opGetAttr, bitmapOf(attrSize)))
}

func TestFullQuota(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	_, dir := r.direct(0, "")
	volume := r.cluster.AddVolume(dir.ID, "v")
	r.cluster.SetQuota(volume, 2<<20)
	c := r.serve(0).mount(2, "a")
	c.root = c.lookup(c.root, "v")
	equal(t, "size of the volume", c.attr(c.root, attrSpaceTotal).Uint64(), 2<<20)
	f, data := c.create("f"), strings.Repeat("x", maxIO)
	f.write(ok, 0, fileSync, data)
	f.write(ok, maxIO, fileSync, data[:maxIO/2])
	f.write(errNoSpc, 2*maxIO, fileSync, data)
	f.fallocate(errNoSpc, opAllocate, 2*maxIO, maxIO)
	got, _ := f.read(ok, 0, maxIO)
	equal(t, "content is intact", got == data, true)
	c.want(ok, putFH(f.handle), setAttr(f.id, attrSize, uint64(0)))
	f.write(ok, 0, fileSync, data)
}

// A node is cut off with one write pending. The other node then writes, which ends the first one's session.
func TestLostSession(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	c := r.serve(0).mount(1, "a")
	f := c.create("f")
	f.write(ok, 0, fileSync, "stable")
	f.lock(ok, lockWrite, 0, toEnd)
	r.cluster.Nodes[0].Cut(true)
	verifier := f.write(ok, 6, unstable, " pending")
	_, file := r.direct(1, "f")
	equal(t, "size without the pending write", file.Size, 6)
	equal(t, "locked while the node is cut off", r.lockedByOthers(file.ID), true)
	r.cluster.Nodes[0].Cut(false)

	testenv.Await(t, "COMMIT", func() bool {
		st, reply := c.parse(c.exchange(c.request(putFH(f.handle), encode(opCommit, uint64(0), 0))))
		if st != errDelay && (st != ok || reply.Uint64() == verifier) {
			t.Fatalf("status %d, or the verifier is unchanged", st)
		}
		return st == ok
	})
	f.write(ok, 6, fileSync, " again")
	got, _ := f.read(ok, 0, 100)
	equal(t, "content", got, "stable again")
	f.unlock(0, toEnd)
	equal(t, "locked after unlocking", r.lockedByOthers(file.ID), false)
}

// awaitRequest returns when the server is executing a request of a client of version 4.1.
func (s *testServer) awaitRequest(c *testClient) {
	testenv.Await(s.t, "the request to start", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.clients[c.id].active > 0
	})
}

// A read waits for the file's extents while the node is cut off and loses its session.
func TestRequestThatWaitsThroughALostSession(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := r.serve(0)
	c := s.mount(1, "a")
	f, other := c.create("f"), c.create("other")
	view, file := r.direct(1, "f")
	writer := must(view.Open(t.Context(), file.ID, true, true))
	large := []byte(strings.Repeat("x", maxIO)) // a small file's extents come with the lease
	equal(t, "error", writer.WriteAt(t.Context(), large, 0), nil)
	writer.Close()
	other.write(ok, 0, fileSync, "x")
	f.id = anonymousState // with a stateid, the server would repeat the read itself
	f.read(ok, 0, 0)      // caches all that a read needs, except the extents

	r.cluster.Nodes[0].Cut(true)
	other.write(ok, 0, unstable, "pending")
	c.send(c.request(putFH(f.handle), encode(opRead, f.id, uint64(0), 1)))
	s.awaitRequest(c)
	r.direct(1, "other") // takes the lease of the pending write, which ends the session
	r.cluster.Nodes[0].Cut(false)
	st, _ := c.parse(c.receive())
	equal(t, "status", st, errDelay)
	got, _ := f.read(ok, 0, 1)
	equal(t, "content at the second attempt", got, "x")
}

// A write waits on a node that is cut off and then loses the address. It must not happen later.
func TestWriteOfAReplacedServer(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	old := r.serve(0)
	c := old.mount(1, "a")
	f := c.create("f")
	view, file := r.direct(1, "f")
	other := must(view.Open(t.Context(), file.ID, true, true))
	defer other.Close()
	equal(t, "error", other.WriteAt(t.Context(), []byte("new"), 0), nil)

	r.cluster.Nodes[0].Cut(true)
	c.send(c.request(putFH(f.handle), encode(opWrite, f.id, uint64(0), unstable, "old")))
	old.awaitRequest(c)
	old.cancel(errs.E(errs.Unavailable, "", "", "the lease has run out"))
	if n, _ := c.conn.Read(make([]byte, 1)); n > 0 {
		t.Fatal("the write was answered")
	}
	r.cluster.Nodes[0].Cut(false)
	<-old.done
	c = r.serve(0).mount(1, "a")
	got, _ := c.create("f").read(ok, 0, 10)
	equal(t, "content", got, "new")
}

// Requests of version 4.0 that name no client wait for the volume, and keep the server from reading a RENEW.
func TestLeaseOfAFullConnection(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := r.serve(0)
	c := s.mount(0, "a")
	c.create("f").lock(ok, lockWrite, 0, toEnd)
	r.cluster.Nodes[0].Cut(true)
	for i := range maxSlots + 1 {
		c.send(c.request(putFH(c.root), mkdir(fmt.Sprint(i), 0o755)))
	}
	testenv.Await(t, "the connection to fill", func() bool { return s.rpc.Waiting(netip.MustParseAddr("127.0.0.1")) })
	s.elapse(expiryTicks + 1)
	r.cluster.Nodes[0].Cut(false)
	c.connect(s, 1)
	c.renew(ok)
}

// A client that comes back has the same lock owners in the volume, so a late release would take its new locks.
func TestReturnDuringRelease(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := r.serve(0)
	c := s.mount(0, "a")
	c.create("f").lock(ok, lockWrite, 0, toEnd)
	_, file := r.direct(1, "f")
	r.cluster.Nodes[0].Cut(true)
	s.elapse(expiryTicks)
	testenv.Await(t, "the lease to end", func() bool { return s.tally() == 0 })
	c.want(errDelay, c.hello())
	r.cluster.Nodes[0].Cut(false)
	s.elapse(0)
	equal(t, "locked", r.lockedByOthers(file.ID), false)
	c.introduce()
}
