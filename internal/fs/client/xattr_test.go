package client

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// accessList is one that stands for a mode. Unless it is plain it gives a user rights besides.
func accessList(mode uint32, plain bool) []byte {
	b := binary.LittleEndian.AppendUint32(nil, 2)
	add := func(tag, rights, id uint32) {
		b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, tag|rights&7<<16), id)
	}
	add(1, mode>>6, 0)
	if !plain {
		add(2, 7, 1234)
	}
	add(4, mode>>3, 0)
	if !plain {
		add(16, mode>>3, 0)
	}
	add(32, mode, 0)
	return b
}

// TestXattrsCostNoRound: what cp -a does to each file and directory waits for no leader.
func TestXattrsCostNoRound(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	file, _ := w.file(a, "f")
	d, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o700)
	w.ok(err)
	w.ok(a.flusher.settle(w.ctx, who))
	free := w.hold() // no operation is committed
	for _, ino := range []ids.Inode{file, d.Attr.Ino} {
		w.ok(a.SetXattr(w.ctx, who, ino, meta.AccessList, accessList(0o751, true), 0))
		w.ok(a.SetXattr(w.ctx, who, ino, "user.a", []byte("b"), 0))
		if err := a.RemoveXattr(w.ctx, who, ino, meta.DefaultList); !errs.Has(err, errs.NoData) {
			t.Errorf("a default list that is not there: %v", err)
		}
	}
	free()
	for _, ino := range []ids.Inode{file, d.Attr.Ino} {
		e, err := b.GetAttr(w.ctx, who, ino)
		w.ok(err)
		names, values, err := b.leases.getXattrs(w.ctx, ino)
		if err != nil || e.Attr.Mode&0o7777 != 0o751 || len(names) != 1 || string(values["user.a"]) != "b" {
			t.Errorf("another node finds mode %o and %q: %v", e.Attr.Mode, values, err)
		}
	}
}

// TestLookupLeavesXattrs: the leader's word that an inode has no attributes is older than one that
// was just set here.
func TestLookupLeavesXattrs(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	ino, _ := w.file(a, "f")
	w.file(b, "g") // takes the directory
	a.backlog.turn <- struct{}{}
	w.ok(a.SetXattr(w.ctx, who, ino, "user.a", []byte("b"), 0))
	_, err := a.Lookup(w.ctx, who, ids.RootInode, "f")
	<-a.backlog.turn
	w.ok(err)
	if v, err := a.GetXattr(w.ctx, who, ino, "user.a"); err != nil || string(v) != "b" {
		t.Errorf("%q, %v", v, err)
	}
}

// TestXattrBehindItsRemoval: an attribute is set on a file whose removal is being shipped. It comes to
// nothing, and the session goes on.
func TestXattrBehindItsRemoval(t *testing.T) {
	w := newWorld(t)
	a := w.client(2)
	ino, fh := w.file(a, "f")
	s, _ := a.sess.Current()
	a.backlog.turn <- struct{}{}
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "f"))
	taken := a.backlog.takeBatch()
	w.ok(a.SetXattr(w.ctx, who, ino, "user.a", []byte("b"), 0))
	a.Release(ino, fh, 0, false)
	w.ok(a.flusher.flushNames(w.ctx, who, s, taken))
	if !a.names.leased(ino) {
		t.Error("the lease is given back before all is shipped that was done under it")
	}
	<-a.backlog.turn
	if err := a.flusher.settle(w.ctx, who); err != nil || a.sess.ID() != s.ID {
		t.Errorf("%v; session %d was %d", err, a.sess.ID(), s.ID)
	}
}

// TestXattrsAgainstModel: attributes, access lists, modes and names are changed in any order, some by
// the node and some by the leader. Both nodes see what a local file system would show.
func TestXattrsAgainstModel(t *testing.T) {
	seed := ownSeed(t)
	for i := range uint64(many(4, 200)) {
		t.Run(fmt.Sprint(seed+i), func(t *testing.T) {
			xattrsAgainstModel(t, rand.New(rand.NewPCG(seed+i, 0)), []uint32{syscall.S_IFREG, syscall.S_IFDIR}[(seed+i)%2])
		})
	}
}

func xattrsAgainstModel(t *testing.T, rnd *rand.Rand, kind uint32) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	name, mode, has := "0", uint32(0o644), map[string][]byte{}
	e, err := a.make(w.ctx, who, meta.Op{Parent: ids.RootInode, Name: name, Mode: kind | mode})
	w.ok(err)
	w.ok(a.flusher.settle(w.ctx, who)) // the other node is to know its number
	ino := e.Attr.Ino
	same := func(step int, c *Client) meta.Attr {
		t.Helper()
		e, err := c.GetAttr(w.ctx, who, ino)
		w.ok(err)
		names, err := c.ListXattr(w.ctx, who, ino)
		w.ok(err)
		values := map[string][]byte{}
		for _, name := range names {
			values[name], err = c.GetXattr(w.ctx, who, ino, name)
			w.ok(err)
		}
		if has[meta.AccessList] != nil {
			has[meta.AccessList] = meta.ListWithMode(has[meta.AccessList], mode)
		}
		if e.Attr.Mode&0o7777 != mode || !maps.EqualFunc(values, has, bytes.Equal) || !slices.Equal(names, slices.Sorted(maps.Keys(has))) {
			t.Fatalf("step %d: node %d sees mode %o and %.9q, want %o and %.9q", step, c.cfg.Self, e.Attr.Mode, values, mode, has)
		}
		return e.Attr
	}
	for step := range 300 {
		key := fmt.Sprint("user.", rnd.IntN(3))
		_, there := has[key]
		var want errs.Class
		switch k := rnd.IntN(10); {
		case k < 4:
			value := bytes.Repeat([]byte{byte(step)}, []int{0, 5, 5, 5, 5, 5, 5, ownXattrs + 1}[rnd.IntN(8)])
			flags := uint32(rnd.IntN(3))
			switch {
			case there && flags == vfs.XattrCreate:
				want = errs.Exists
			case !there && flags == vfs.XattrReplace:
				want = errs.NoData
			default:
				has[key] = bytes.Clone(value)
			}
			err = a.SetXattr(w.ctx, who, ino, key, value, flags)
			clear(value) // it was lent
		case k < 6:
			if err = a.RemoveXattr(w.ctx, who, ino, key); !there {
				want = errs.NoData
			}
			delete(has, key)
		case k < 8:
			plain := rnd.IntN(4) > 0
			mode = uint32(rnd.IntN(0o1000))
			has[meta.AccessList] = accessList(mode, plain)
			if err = a.SetXattr(w.ctx, who, ino, meta.AccessList, has[meta.AccessList], 0); plain {
				delete(has, meta.AccessList)
			}
		case k < 9:
			mode = uint32(rnd.IntN(0o1000))
			_, err = a.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetMode, Mode: mode})
		default:
			err = a.Rename(w.ctx, who, ids.RootInode, name, ids.RootInode, fmt.Sprint(step+1), 0)
			name = fmt.Sprint(step + 1)
		}
		if err == nil && want != 0 || err != nil && !errs.Has(err, want) {
			t.Fatalf("step %d: %v, want class %v", step, err, want)
		}
		if here := same(step, a); rnd.IntN(15) == 0 {
			if there := same(step, b); there.Ctime != here.Ctime {
				t.Fatalf("step %d: changed at %d here, at %d there", step, here.Ctime, there.Ctime)
			}
		}
	}
}

// A lease that has outlasted its leader has no number, and still covers the extended attributes.
func TestXattrsAreCachedAfterTakeover(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	ino, _ := w.file(b, "f")
	w.ok(b.SetXattr(w.ctx, who, ino, "user.a", []byte("b"), 0))
	w.open(a, ino)
	w.newLeader()
	in := a.inodes.get(ino)
	w.until(func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.hold.Seq() == 0
	})
	get := func() string {
		value, err := a.GetXattr(w.ctx, who, ino, "user.a")
		w.ok(err)
		return string(value)
	}
	get()
	asked := w.hub.calls(server.MethodXattrs)
	if before := asked.Load(); get() != "b" || asked.Load() != before {
		t.Error("the leader is asked again")
	}
	if w.ok(b.SetXattr(w.ctx, who, ino, "user.a", []byte("c"), 0)); get() != "c" {
		t.Error("another node's change is missed")
	}
}
