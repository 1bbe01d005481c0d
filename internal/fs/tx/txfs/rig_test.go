package txfs

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	pebblefs "github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

var root vfs.Request

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// rig is the root volume's state machine, without replication.
type rig struct {
	t      *testing.T
	db     *pebble.DB
	index  uint64
	blocks sync.Map
}

var space = multiraft.NewSpace(ids.Volume(0).Group())

func newRig(t *testing.T) *rig {
	db, err := pebble.Open("", &pebble.Options{FS: pebblefs.NewMem()})
	check(t, err)
	t.Cleanup(func() { check(t, db.Close()) }) // fails if an iterator has leaked
	return &rig{t: t, db: db}
}

func (r *rig) apply(c meta.Command) *meta.Results {
	b := r.db.NewIndexedBatch()
	defer b.Close()
	r.index++
	c.Rules, c.Seq = meta.Rules, r.index
	res := new(meta.Machine).ApplyTo(b, space, r.index, wire.MustMarshal(c))
	if res.Err != 0 || res.Aborted != nil {
		r.t.Fatalf("refused: %s %+v", res.Why, res.Aborted)
	}
	check(r.t, b.Commit(pebble.NoSync))
	return res
}

// transaction is a view and its Source.
type transaction struct {
	*rig
	view    *View
	disk    *disk.Mem // of the journal
	base    meta.View
	session ids.Session
	broken  error // of Store and Read
	limit   int   // of memory
	used    []ids.Inode
	slots   [2]slot
	keeps   int // calls of Keep
}

const testOwner = 1000

func (r *rig) openLost(d disk.FS) *lostfound.Store {
	s, err := lostfound.Open(d, "/lost", slog.New(slog.DiscardHandler))
	check(r.t, err)
	return s
}

func (r *rig) begin() *transaction {
	snap := r.db.NewSnapshot()
	x := &transaction{rig: r, base: meta.NewView(snap, space), limit: 1 << 30}
	x.session = r.apply(meta.Command{Open: &meta.OpenSession{Node: ids.Node(r.index + 1)}}).Session
	x.disk = disk.NewMem()
	journal := r.openLost(x.disk).Begin(testOwner, "", false)
	r.t.Cleanup(journal.Drop)
	x.view = New(r.t.Context(), Config{Source: x, Journal: journal, IsOwner: func(uid uint32) bool { return uid == testOwner },
		Used: func(_ context.Context, ino ids.Inode, _ bool, _ func(ids.Inode, string) ([]byte, error)) error {
			x.used = append(x.used, ino)
			return nil
		},
		Memory: func(bytes int) error {
			if bytes > x.limit {
				return errs.NoSpace.Err()
			}
			return nil
		}})
	r.t.Cleanup(func() { x.view.Close(); check(r.t, snap.Close()) })
	return x
}

func (x *transaction) Base(context.Context, ids.Volume) (meta.View, error) { return x.base, nil }

// Reserve makes each of the first numbers a range of its own, so that they can be used in any order.
func (x *transaction) Reserve(_ context.Context, _ ids.Volume, n int) (ids.Inode, error) {
	ops := slices.Repeat([]meta.Op{{Kind: meta.OpReserve, Flags: meta.ReserveAtomic, Len: 1}}, 48)
	ops[len(ops)-1].Len = uint64(n)
	return x.apply(meta.Command{Session: x.session, Ops: ops}).Ops[0].Ino, nil
}

func (x *transaction) Store(_ context.Context, _ ids.Volume, data []byte) (ids.BlockName, error) {
	name := ids.BlockName(sha256.Sum256(data))
	x.blocks.Store(name, bytes.Clone(data))
	return name, x.broken
}

func (x *transaction) Keep(context.Context) error { x.keeps++; return nil }
func (x *transaction) ID() string                 { return "tx" }

func (x *transaction) Read(_ context.Context, _ ids.Inode, e meta.Extent) ([]byte, error) {
	data, _ := x.blocks.Load(*e.Block)
	return data.([]byte)[e.From:][:e.Len], x.broken
}

// commit reports whether the guards have held.
func (x *transaction) commit() bool {
	for i := range x.slots {
		x.release(i)
	}
	check(x.t, x.view.Freeze())
	parts, err := x.view.Parts()
	check(x.t, err)
	now := meta.NewView(x.db, space)
	for _, p := range parts {
		for g := range p.Guards {
			was, _ := x.base.GetAttr(g.Ino)
			is, _ := now.GetAttr(g.Ino)
			locks, _ := now.Locks(g.Ino)
			holds := was.Mode == is.Mode && (!g.Unchanged || was.Version == is.Version) && (!g.Unlocked || locks == nil)
			holds = holds && !(g.Shared && slices.ContainsFunc(locks, func(l meta.Lock) bool { return l.Type == syscall.F_WRLCK }))
			if g.Name != "" {
				is, _ = now.Lookup(g.Dir, g.Name)
				holds = is.Ino == g.Ino
			}
			if !holds {
				return false
			}
		}
		x.apply(meta.Command{Session: x.session, Atomic: true, Ops: slices.Collect(p.Ops)})
	}
	return true
}

// action is a system call. Those without a path use the open file in a slot.
type action struct {
	verb, path, to string
	slot           int
	off, n         uint64
	data           []byte
}

type slot struct {
	ino ids.Inode
	fh  uint64
}

func (x *transaction) release(i int) {
	if s := x.slots[i]; s.fh != 0 {
		x.view.Release(s.ino, s.fh, 0, false)
	}
	x.slots[i] = slot{}
}

// walk resolves a path as the kernel does. Only a missing directory is an error.
func (x *transaction) walk(p string) (at place, a meta.Attr, err error) {
	e, err := x.view.GetAttr(x.t.Context(), root, ids.RootInode)
	for name := range strings.SplitSeq(p, "/") {
		if err != nil || !isDir(&e.Attr) {
			return at, a, syscall.ENOENT
		}
		if name != "" {
			at = place{e.Attr.Ino, name}
			e, err = x.view.Lookup(x.t.Context(), root, at.dir, name)
		}
	}
	return at, e.Attr, nil
}

// list reads a directory two entries at a time.
func (x *transaction) list(dir ids.Inode) (names []string, err error) {
	o, err := x.view.OpenDir(x.t.Context(), root, dir, 0)
	defer x.view.ReleaseDir(dir, o.Handle)
	for cookie, had := uint64(0), -1; err == nil && had < len(names); {
		had = len(names)
		err = x.view.ReadDir(x.t.Context(), root, dir, o.Handle, cookie, false, func(d meta.Dirent, next uint64, _ *vfs.Entry) bool {
			if len(names) == had+2 {
				return false
			}
			names, cookie = append(names, d.Name), next
			return true
		})
	}
	return names, err
}

func (x *transaction) read(ino ids.Inode, off, n uint64) (string, error) {
	buf := bytes.Repeat([]byte{1}, int(n))
	got, err := x.view.Read(x.t.Context(), root, ino, 0, off, buf)
	return digest(buf[:got]), err
}

const punch = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE

// do returns what an action has seen.
func (x *transaction) do(a action) (seen string, err error) {
	v, ctx, s := x.view, x.t.Context(), x.slots[a.slot]
	at, attr, err := x.walk(a.path)
	to, _, toErr := x.walk(a.to)
	if err = cmp.Or(err, toErr); err != nil || a.path == "" && s.fh == 0 {
		return "", cmp.Or[error](err, syscall.EBADF)
	}
	switch a.verb {
	case "open", "tmpfile":
		e, o := vfs.Entry{Attr: attr}, vfs.Opened{}
		switch {
		case a.verb == "tmpfile":
			e, o, err = v.Tmpfile(ctx, root, attr.Ino, 0o600, syscall.O_RDWR)
		case attr.Ino == 0:
			e, o, err = v.Create(ctx, root, at.dir, at.name, 0o600, syscall.O_RDWR)
		case isDir(&attr):
			err = syscall.EISDIR
		default:
			o, err = v.Open(ctx, root, attr.Ino, syscall.O_RDWR, false)
		}
		if err == nil {
			x.release(a.slot)
			x.slots[a.slot] = slot{e.Attr.Ino, o.Handle}
		}
	case "mkdir":
		_, err = v.Mkdir(ctx, root, at.dir, at.name, 0o700)
	case "rmdir":
		err = v.Rmdir(ctx, root, at.dir, at.name)
	case "unlink":
		err = v.Unlink(ctx, root, at.dir, at.name)
	case "rename":
		err = v.Rename(ctx, root, at.dir, at.name, to.dir, to.name, uint32(a.n%3))
	case "chmod":
		_, err = v.SetAttr(ctx, root, attr.Ino, 0, vfs.SetAttr{Mask: meta.SetMode, Mode: uint32(0o700 | a.n&0o77)})
	case "look":
		if isDir(&attr) {
			names, err := x.list(attr.Ino)
			return fmt.Sprint(attr.Mode, names), err
		}
		seen, err = x.read(attr.Ino, 0, attr.Size)
		seen = fmt.Sprintln(attr.Mode, attr.Nlink, seen)
	case "link":
		_, err = v.Link(ctx, root, s.ino, to.dir, to.name)
	case "write":
		_, err = v.Write(ctx, root, s.ino, s.fh, a.off, a.data, vfs.WriteInfo{})
	case "read":
		return x.read(s.ino, a.off, a.n)
	case "truncate":
		_, err = v.SetAttr(ctx, root, s.ino, s.fh, vfs.SetAttr{Mask: meta.SetSize, Size: a.off})
	case "punch":
		err = v.Fallocate(ctx, root, s.ino, s.fh, a.off, a.n, punch)
	case "touch":
		_, err = v.SetAttr(ctx, root, s.ino, s.fh, vfs.SetAttr{Mask: meta.SetAtime | meta.SetMtime, Atime: int64(a.n), Mtime: int64(a.off)})
	case "setxattr":
		err = v.SetXattr(ctx, root, s.ino, fmt.Sprint("user.", a.n%3), []byte{}, 0)
	case "share":
		err = v.SetLock(ctx, root, s.ino, s.fh, meta.Lock{Kind: meta.LockFlock, Type: syscall.F_RDLCK}, false)
	case "lock":
		err = v.SetLock(ctx, root, s.ino, s.fh, meta.Lock{Kind: meta.LockFlock, Type: syscall.F_WRLCK}, false)
	}
	return seen, err
}

// script does actions of the form "VERB [PATH [TO]]; ...", which must succeed.
func (x *transaction) script(text string) *transaction {
	x.t.Helper()
	for line := range strings.SplitSeq(text, ";") {
		f := append(strings.Fields(line), "", "")
		_, err := x.do(action{verb: f[0], path: f[1], to: f[2], data: []byte(line)})
		check(x.t, errs.Wrap(err, line, ""))
	}
	return x
}
