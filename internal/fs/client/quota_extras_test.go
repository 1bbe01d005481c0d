package client

import (
	"encoding/binary"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// aclOfUsers returns an ACL that names so many users.
func aclOfUsers(users int) []byte {
	b := binary.LittleEndian.AppendUint32(nil, 2)
	add := func(tag, id uint32) {
		b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, tag|7<<16), id)
	}
	add(0x01, ^uint32(0))
	for uid := range uint32(users) {
		add(0x02, uid+1)
	}
	for _, tag := range []uint32{0x04, 0x10, 0x20} {
		add(tag, ^uint32(0))
	}
	return b
}

func (w *world) charged() uint64 {
	w.t.Helper()
	u, err := w.totals()
	w.ok(err)
	return u.Charged()
}

func TestMetadataStopsAtTheQuota(t *testing.T) {
	t.Parallel()
	const quota = 32 << 10
	value, target := make([]byte, 4000), strings.Repeat("x", 4000)
	for name, tc := range map[string]struct {
		op   func(f ids.Inode, name string) meta.Op
		acls bool
	}{
		"attributes": {op: func(f ids.Inode, name string) meta.Op {
			return meta.Op{Kind: meta.OpSetXattr, Ino: f, Name: name, Value: value}
		}},
		"hard links": {op: func(f ids.Inode, name string) meta.Op {
			return meta.Op{Kind: meta.OpLink, Ino: f, Parent: ids.RootInode, Name: name}
		}},
		"targets": {op: func(_ ids.Inode, name string) meta.Op {
			return meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: name, Mode: syscall.S_IFLNK, Target: target}
		}},
		"inherited ACLs": {op: func(_ ids.Inode, name string) meta.Op { return createOp(0, name) }, acls: true},
	} {
		for _, how := range []string{"calls", "commits"} {
			t.Run(name+" in "+how, func(t *testing.T) {
				t.Parallel()
				w := newWorld(t)
				c := w.client(1)
				c.cfg.Quota = volumeQuota(quota)
				f, _ := w.file(c, "f")
				if tc.acls {
					w.ok(c.SetXattr(w.ctx, who, ids.RootInode, meta.DefaultList, aclOfUsers(500), 0))
				}
				const most = 2 * quota / meta.LinkExtras
				b, first := w.newBatch(c, most)
				var err error
				for i := 0; err == nil && i < most; i++ {
					switch op := tc.op(f, fmt.Sprint("user.", i)); {
					case how == "commits":
						if op.Kind == meta.OpCreate {
							op.Ino = first + ids.Inode(i)
						}
						_, err = b.Commit(w.ctx, 0, nil, []meta.Op{op})
					case op.Kind == meta.OpSetXattr:
						err = c.SetXattr(w.ctx, who, f, op.Name, op.Value, 0)
					case op.Kind == meta.OpLink:
						_, err = c.Link(w.ctx, who, f, op.Parent, op.Name)
					case op.Target != "":
						_, err = c.Symlink(w.ctx, who, op.Parent, op.Name, op.Target)
					default:
						_, err = c.Mknod(w.ctx, who, op.Parent, op.Name, op.Mode, 0)
					}
				}
				w.ok(c.flusher.settle(w.ctx, who))
				if used := w.charged(); !errs.Has(err, errs.NoSpace) || used > quota || used < quota-5000 {
					t.Errorf("%d bytes are used, and then: %v", used, err)
				}
				if name == "attributes" { // replacing one needs no room
					w.ok(c.SetXattr(w.ctx, who, f, "user.0", value, 0))
					w.commit(b, 0, nil, tc.op(f, "user.0"))
				}
			})
		}
	}
}

func TestEmptyFilesStopAtTheQuota(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.client(1)
	c.cfg.Quota = volumeQuota(1 << 20)
	made, err := -1, error(nil)
	for ; err == nil && made < 5000; made++ {
		_, err = c.Mknod(w.ctx, who, ids.RootInode, fmt.Sprint(made), syscall.S_IFREG, 0)
	}
	if made != 4096 || !errs.Has(err, errs.NoSpace) {
		t.Errorf("%d files, and then: %v", made, err)
	}
}

func TestAttributesLeaveTheReserve(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.client(1)
	f, _ := w.file(c, "f")
	c.cfg.Space = func() uint64 { return Reserve }
	w.ok(c.SetXattr(w.ctx, who, f, "user.small", []byte("x"), 0))
	if err := c.SetXattr(w.ctx, who, f, "user.large", make([]byte, 4096), 0); !errs.Has(err, errs.NoSpace) {
		t.Errorf("on full disks: %v", err)
	}
}

func TestOverheadWaitsForFinalization(t *testing.T) {
	t.Parallel()
	w := newTunedWorld(t, func(cfg *server.Config) {
		cfg.Version = func() clusterversion.Version { return clusterversion.Release05 }
	})
	c := w.client(1)
	f, _ := w.file(c, "f")
	w.ok(c.SetXattr(w.ctx, who, f, "user.large", make([]byte, 4096), 0))
	w.ok(c.flusher.settle(w.ctx, who))
	if used := w.charged(); used != 0 {
		t.Errorf("%d bytes are counted, which a replica of release 0.5 would not count", used)
	}
}
