package nfs

import (
	"net/netip"
	"testing"

	"github.com/unum-os/unum/internal/gateway/share"
)

// set changes the settings of the share "s" on the first node.
func (r *rig) set(change func(*share.Share)) {
	e := *(*r.exports[0].Load())[0]
	change(&e.Share)
	options := e.FS.Options
	options.ReadOnly = e.ReadOnly
	e.FS = r.nodes[0].Open(options)
	r.exports[0].Store(&[]*share.Export{&e})
}

func TestNewSettingsBindOpenFiles(t *testing.T) {
	inVersions(t, func(t *testing.T, r *rig, s *testServer, c *testClient) {
		r.set(func(s *share.Share) { s.NoRootSquash = true })
		root := s.mountFrom(c.minor, "root", 2)
		root.uid = 0
		f, secret := c.create("f"), root.open(ok, "owner", "secret", accessBoth, 0, unchecked(0o600))
		f.lock(ok, lockWrite, 0, 1)
		secret.lock(ok, lockWrite, 0, 1)
		locked := func(name string) bool {
			s.elapse(1)
			_, file := r.direct(1, name)
			return r.lockedByOthers(file.ID)
		}

		r.set(func(s *share.Share) { s.NoRootSquash = false })
		secret.read(errAccess, 0, 1)
		secret.write(errAccess, 0, unstable, "x")
		f.write(ok, 0, unstable, "x")

		r.set(func(s *share.Share) { s.ReadOnly = true })
		c.want(ok, putFH(f.handle), encode(opCommit, uint64(0), 0))
		node := r.cluster.Nodes[0]
		node.Cut(true)
		equal(t, "error of a flush after COMMIT", node.Client.Settle(t.Context()), nil)
		node.Cut(false)
		f.write(errROFS, 0, unstable, "y")
		f.lock(errROFS, lockWrite, 5, 1)
		equal(t, "locked by an admitted client", locked("secret"), true)

		r.set(func(s *share.Share) { s.Allow = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")} })
		equal(t, "locked by an excluded client", locked("secret"), false)
		equal(t, "locked by the other client", locked("f"), true)
		r.set(func(s *share.Share) { s.NFS = false })
		equal(t, "locked without NFS", locked("f"), false)
	})
}
