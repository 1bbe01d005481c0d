package journal

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

type space struct{}

func (space) Key(parts ...[]byte) []byte { return slices.Concat(parts...) }
func (space) Group() ids.Group           { return ids.RootGroup }

type quiet struct{}

func (quiet) Infof(string, ...any)      {}
func (quiet) Errorf(string, ...any)     {}
func (quiet) Fatalf(f string, a ...any) { panic(fmt.Sprintf(f, a...)) }

// leader does commands with the metadata of a real volume.
type leader struct {
	t       *testing.T
	db      *pebble.DB
	m       meta.Machine
	index   uint64
	session ids.Session
}

func newLeader(t *testing.T) *leader {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), Logger: quiet{}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	l := &leader{t: t, db: db}
	l.session = l.apply(meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session
	return l
}

func (l *leader) apply(c meta.Command) *meta.Results {
	l.t.Helper()
	l.index++
	b := l.db.NewIndexedBatch()
	r := l.m.ApplyTo(b, space{}, l.index, wire.MustMarshal(c))
	if err := b.Commit(pebble.NoSync); err != nil || r.Err != 0 {
		l.t.Fatalf("%+v: %v", r, err)
	}
	return r
}

// do does operations. Only one on a file that has been removed may be refused.
func (l *leader) do(ops []meta.Op) []meta.Result {
	l.t.Helper()
	r := l.apply(meta.Command{Session: l.session, Seq: l.index, Acked: l.index, Ops: ops, Rules: meta.Rules})
	for i, r := range r.Ops {
		if r.Err != 0 && !(errs.Class(r.Err) == errs.NotFound && len(ops[i].Dirs()) == 0) {
			l.t.Fatalf("operation %d of %+v is refused: %s", i, ops, r.Why)
		}
	}
	return r.Ops
}

// known is a file as programs see it.
type known struct {
	File
	data []byte
}

// Programs make, link, rename, remove, write and change files in one directory. When all that
// was done is shipped, the volume has the same names, contents, attributes and times.
func TestNamesAgainstVolume(t *testing.T) {
	const dir = ids.RootInode
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 2))
		l := newLeader(t)
		next := l.do([]meta.Op{{Kind: meta.OpReserve, Len: 1000}})[0].Ino
		names, files := map[string]ids.Inode{}, map[ids.Inode]*known{}
		root, err := meta.NewView(l.db, space{}).GetAttr(dir)
		if err != nil {
			t.Fatal(err)
		}
		var done []meta.Op
		clock := int64(1000)
		// name notes a change of names, as it is seen here at once.
		name := func(op meta.Op, entries int, fs ...*known) int64 {
			op.Parent, op.Time = dir, max(clock, root.Ctime+1)
			for _, f := range fs {
				op.Time = max(op.Time, f.Attr.Ctime+1)
			}
			root.Changed(op.Time)
			root.Mtime, root.Size = root.Ctime, root.Size+uint64(entries)
			for _, f := range fs {
				f.Attr.Changed(op.Time)
				f.Named = op.Time
			}
			done = append(done, op)
			return op.Time
		}
		for range 300 {
			clock += 10 // more than the operations of one file, each of which moves its ctime
			a, b := fmt.Sprint(rng.IntN(6)), fmt.Sprint(rng.IntN(6))
			f, g := files[names[a]], files[names[b]]
			switch k := rng.IntN(16); {
			case f == nil:
				op := meta.Op{Kind: meta.OpCreate, Ino: next, Name: a, Mode: syscall.S_IFREG | 0o644, Uid: 5}
				op.Time = name(op, 1)
				f = &known{File: File{Ino: next, Pending: NewPending(), Named: op.Time}}
				if f.Attr, err = op.Made(&root); err != nil {
					t.Fatal(err)
				}
				f.Attr.Ino = next
				names[a], files[next] = next, f
				next++
			case k < 3:
				name(meta.Op{Kind: meta.OpUnlink, Name: a, Ino: f.Ino}, -1, f)
				f.Attr.Nlink--
				delete(names, a)
			case k < 5 && g == nil:
				name(meta.Op{Kind: meta.OpLink, Ino: f.Ino, Name: b}, 1, f)
				f.Attr.Nlink++
				names[b] = f.Ino
			case k < 8 && f != g:
				op := meta.Op{Kind: meta.OpRename, Name: a, Ino: f.Ino, ToParent: dir, ToName: b}
				if g == nil {
					name(op, 0, f)
				} else {
					op.ToIno = g.Ino
					name(op, -1, f, g)
					g.Attr.Nlink--
				}
				delete(names, a)
				names[b] = f.Ino
			case k < 10:
				f.Set |= meta.SetMode
				f.Attr.Mode = syscall.S_IFREG | uint32(rng.IntN(0o1000))
				f.Attr.Ctime = max(f.Attr.Ctime+1, clock)
			case k < 14:
				data := bytes.Repeat([]byte{byte(rng.IntN(256))}, 1+rng.IntN(100))
				if off := rng.IntN(200); k > 10 || off > len(f.data) {
					f.Write(uint64(off), data, false)
					f.data = append(f.data, make([]byte, max(0, off+len(data)-len(f.data)))...)
					copy(f.data[off:], data)
				} else {
					f.Truncate(uint64(off))
					f.Grown = true
					f.data = f.data[:off]
				}
				f.Attr.Ctime = max(f.Attr.Ctime+1, clock)
				f.Attr.Mtime, f.Attr.Size = f.Attr.Ctime, uint64(len(f.data))
			case k == 14:
				var share []*File
				for _, ino := range slices.Sorted(maps.Keys(files)) { // in any order, but the same each time
					if f := files[ino]; !f.Empty() {
						share = append(share, &f.File)
					}
				}
				rng.Shuffle(len(share), func(i, j int) { share[i], share[j] = share[j], share[i] })
				Pack(share, false)
				MergeTimes(share)
				if ops := Arrange(done, share); len(ops) > 0 {
					l.do(ops)
				}
				done = nil
				for _, f := range share {
					f.Pending, f.Ops = NewPending(), nil
				}
				l.same(seed, &root, names, files)
			}
		}
	}
}

// same fails unless the volume has what was seen.
func (l *leader) same(seed uint64, root *meta.Attr, names map[string]ids.Inode, files map[ids.Inode]*known) {
	l.t.Helper()
	v := meta.NewView(l.db, space{})
	es, err := v.ReadDir(root.Ino, "", 100)
	if err != nil || len(es) != len(names) {
		l.t.Fatalf("seed %d: the volume has %d names, want %d: %v", seed, len(es), len(names), err)
	}
	check := func(what string, got, want meta.Attr) {
		l.t.Helper()
		got.Version, got.Alloc = want.Version, want.Alloc // these are the volume's affair
		if got != want {
			l.t.Fatalf("seed %d: %s is\n%+v, want\n%+v", seed, what, got, want)
		}
	}
	at, err := v.GetAttr(root.Ino)
	if err != nil {
		l.t.Fatal(err)
	}
	check("the directory", at, *root)
	for _, e := range es {
		f := files[names[e.Name]]
		at, err := v.GetAttr(e.Ino)
		if err != nil || e.Ino != names[e.Name] {
			l.t.Fatalf("seed %d: %s leads to %d, want %d: %v", seed, e.Name, e.Ino, names[e.Name], err)
		}
		check(e.Name, at, f.Attr)
		data := make([]byte, at.Size)
		x, _, err := v.Extents(e.Ino, 0, 1000, 1<<20)
		if err != nil {
			l.t.Fatal(err)
		}
		for _, e := range x {
			copy(data[e.Off:], e.Data)
		}
		if !bytes.Equal(data, f.data) {
			l.t.Fatalf("seed %d: the content of %s differs", seed, e.Name)
		}
	}
}
