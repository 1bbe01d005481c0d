package nfs

import (
	"net"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const patienceTicks = 300

func (r *rig) bePatient() { r.patience.Store(int64(patienceTicks * time.Second)) }

// tryLock reports whether a program on the second node gets a file's lock at its first attempt.
func (r *rig) tryLock(name string) bool {
	view, file := r.direct(1, name)
	f := must(view.Open(r.t.Context(), file.ID, true, true))
	defer f.Close()
	_, err := f.Lock(r.t.Context(), sharefs.Lock{Owner: 1, End: meta.LockEnd, Write: true})
	return !errs.Has(err, errs.LockHeld) && must(true, err)
}

func TestSilentClientKeepsUncontestedLocks(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, s *testServer, c *testClient) {
		r.bePatient()
		files := map[string]*testFile{}
		for _, name := range []string{"kept", "program", "client", "test"} {
			files[name] = s.mount(c.minor, name).create(name)
			files[name].lock(ok, lockWrite, 0, 10)
		}
		s.elapse(leaseTicks)
		equal(t, "taken within the lease", r.tryLock("program"), false)

		s.elapse(expiryTicks - leaseTicks)
		equal(t, "taken after the lease", r.tryLock("program"), true)
		c.create("client").lock(ok, lockRead, 0, 1)
		_, tested := r.direct(1, "test")
		equal(t, "reported as locked", r.lockedByOthers(tested.ID), false)
		c.create("kept").lock(ok, lockWrite, 10, 1) // beside the silent client's range
		expired := c.byVersion(errExpired, errBadSession)
		for _, name := range []string{"program", "client", "test"} {
			files[name].write(expired, 0, unstable, "x")
		}

		s.elapse(patienceTicks)
		files["kept"].write(ok, 0, fileSync, "x")
		equal(t, "taken from a client that is back", r.tryLock("kept"), false)
		s.elapse(expiryTicks + 2*patienceTicks + 1)
		files["kept"].write(expired, 0, unstable, "x")
	})
}

func TestLateReclaim(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, old *testServer, c *testClient) {
		r.bePatient()
		kept, taken := c.create("kept"), c.create("taken")
		kept.lock(ok, lockWrite, 0, 10)
		taken.lock(ok, lockWrite, 0, 10)
		old.stop()
		s := r.serve(1)
		s.elapse(graceTicks - 2)
		equal(t, "taken during grace", r.tryLock("taken"), false)
		s.elapse(1)
		testenv.Await(t, "the lock to be taken after grace", func() bool { return r.tryLock("taken") })

		s.elapse(patienceTicks)
		c.connect(s, 1)
		c.introduce()
		kept.reclaim(ok)
		kept.change(ok, kept.lockOp(lockWrite, true, 0, 10))
		taken.reclaim(ok)
		taken.change(errReclaimBad, taken.lockOp(lockWrite, true, 0, 10))
		equal(t, "taken after the reclaim", r.tryLock("kept"), false)
		s.elapse(patienceTicks)
		taken.reclaim(errNoGrace)
	})
}

// The client misses a reply, and finds the node's next server.
func TestChangeIsRepeatedAfterAnOutage(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, s *testServer, c *testClient) {
		c.connect(s, 3) // no other test takes ports of this address
		dir, file := putFH(c.root), putFH(c.create("f").handle)
		for _, change := range []struct {
			ops   []raw
			again status
		}{
			{[]raw{dir, mkdir("d", 0o755)}, errExist},
			{[]raw{file, encode(opSaveFH), dir, encode(opLink, "l")}, errExist},
			{[]raw{dir, encode(opSaveFH), encode(opRename, "l", "m")}, errNoEnt},
			{[]raw{dir, encode(opRemove, "m")}, errNoEnt},
			{[]raw{file, encode(opSetXattr, setCreate, "a", "")}, errExist},
			{[]raw{file, encode(opRemoveXattr, "a")}, errNoXattr},
		}[:[...]int{4, 4, 6}[c.minor]] {
			request := c.request(change.ops...)
			st, _ := c.parse(c.exchange(request))
			equal(t, "first status", st, ok)
			// Like Linux, it connects from the same port again.
			from := net.Dialer{LocalAddr: c.conn.LocalAddr()}
			c.conn.(*net.TCPConn).SetLinger(0)
			c.conn.Close()
			s.stop()
			s = r.serve(0)
			c.conn = must(from.Dial("tcp", s.addr))
			defer c.conn.Close()
			st, _ = c.parse(c.exchange(request))
			equal(t, "status of the retransmission", st, c.byVersion(ok, errBadSession))
			if c.introduce(); c.minor > 0 {
				c.want(ok, change.ops...)
			}
			c.want(change.again, change.ops...)
		}

		// A client that has had its reply sends no retransmission.
		c.want(ok, dir, mkdir("lock", 0o755))
		s.stop()
		c.connect(r.serve(0), 3)
		c.introduce()
		c.want(errExist, dir, mkdir("lock", 0o755))
	})
}
