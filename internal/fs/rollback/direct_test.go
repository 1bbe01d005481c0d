package rollback

import (
	"encoding/binary"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
)

// These are the tests of package inproc, which needs the same world.

// listFor returns an access list that gives a user all rights, and others none.
func listFor(uid uint32) []byte {
	b := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range [][3]uint32{{1, 7, ^uint32(0)}, {2, 7, uid}, {4, 0, ^uint32(0)}, {16, 7, ^uint32(0)}, {32, 0, ^uint32(0)}} {
		b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, e[0]|e[1]<<16), e[2])
	}
	return b
}

func TestDirectJudgesAndMakes(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	d, dir := w.a.direct, w.a.mkdir("/v/d")
	w.ok(d.SetXattr(w.ctx, dir, meta.AccessList, listFor(7), false))
	w.ok(d.SetXattr(w.ctx, dir, meta.DefaultList, listFor(7), false))
	f, err := d.Create(w.ctx, dir, "f", 0o644, 5, 6)
	w.ok(err)
	if lists, _ := d.ListXattr(w.ctx, f.Ino); f.Mode != syscall.S_IFREG|0o644 || f.Uid != 5 || f.Gid != 6 || len(lists) > 0 {
		t.Errorf("%+v, %v", f, lists)
	}
	_, err = d.Create(w.ctx, dir, "f", 0o644, 5, 6)
	w.refused(err, errs.Exists)
	_, err = d.Create(w.ctx, dir, "a/b", 0o644, 5, 6)
	w.refused(err, errs.Invalid)
	_, err = d.Make(w.ctx, dir, "l", meta.Attr{Mode: syscall.S_IFLNK | 0o777}, ".")
	w.ok(err)
	for where, want := range map[string]errs.Class{"v/d/f": 0, "": 0, "/v/d/l/f": errs.Invalid, "/v/d/f/g": errs.NotDir, "/v/d/g": errs.NotFound} {
		if _, err := w.b.direct.Walk(w.ctx, inproc.Who{UID: 7}, where); errs.ClassOf(err) != want {
			t.Errorf("%s: %v", where, err)
		}
	}
	_, err = w.b.direct.Walk(w.ctx, inproc.Who{UID: 8}, "/v/d/f")
	w.refused(err, errs.Permission)

	long := strings.Repeat("0123456", ids.MaxBlock/3)
	w.ok(d.WriteAt(w.ctx, f.Ino, []byte(long), 1))
	w.same(w.b.content(f.Ino), "\x00"+long)
	w.ok(d.SetXattr(w.ctx, f.Ino, "user.a", nil, true))
	w.refused(w.b.direct.SetXattr(w.ctx, f.Ino, "user.a", nil, true), errs.Exists)
	w.refused(d.Remove(w.ctx, other.Root(), "d"), errs.NotEmpty)
	if n := w.a.client.Busy(other); n > 0 {
		t.Errorf("%d handles are left", n)
	}
}

func TestDirectIsSeenHere(t *testing.T) {
	w := newWorld(t)
	w.a.mount()
	p, d := w.a.process(), w.a.direct
	p.sh("test ! -e f; ls")
	f := w.a.put("/f", "one")
	p.sh("test $(cat f) = one; ls | grep -x f")
	w.ok(d.WriteAt(w.ctx, f, []byte("other"), 0))
	p.sh("test $(cat f) = other; test ! -e g")
	w.ok(d.Rename(w.ctx, ids.RootInode, "f", ids.RootInode, "g"))
	p.sh("test ! -e f; truncate -s 1M g; touch v/h")
	fi, err := os.Stat(w.a.dir + "/v/h")
	w.ok(err)
	if got := inproc.Numbered(fi.Sys().(*syscall.Stat_t).Ino); got != w.a.ino("/v/h") {
		t.Errorf("inode %d", got)
	}
	p.do("map %s/g", w.a.dir)
	w.ok(d.Remove(w.ctx, ids.RootInode, "g"))
	p.sh("test ! -e g")
	w.ok(w.a.client.Settle(w.ctx))
	p.do("store 0 mapped")
	w.ok(d.Flush(w.ctx, f))
	w.until(func() bool { return w.a.content(f)[:6] == "mapped" })
}
