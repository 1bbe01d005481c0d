package du

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/remotekv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/walk"
)

const (
	file = syscall.S_IFREG | 0o600
	dir  = syscall.S_IFDIR | 0o755
)

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}

// world has volumes whose commands are applied at once.
type world struct {
	t       testing.TB
	db      *pebble.DB
	index   uint64
	session map[ids.Volume]ids.Session
}

func newWorld(t testing.TB, volumes ...ids.Volume) *world {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), FormatMajorVersion: pebble.FormatNewest, Logger: quiet{}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	w := &world{t: t, db: db, session: map[ids.Volume]ids.Session{}}
	for _, v := range volumes {
		w.session[v] = w.apply(v, meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session
	}
	return w
}

func (w *world) apply(v ids.Volume, c meta.Command) *meta.Results {
	w.t.Helper()
	w.index++
	c.Rules = meta.Rules
	var m meta.Machine
	b := w.db.NewIndexedBatch()
	res := m.ApplyTo(b, multiraft.NewSpace(v.Group()), w.index, wire.MustMarshal(c))
	if err := b.Commit(pebble.NoSync); err != nil || res.Err != 0 {
		w.t.Fatalf("%+v %v", res, err)
	}
	return res
}

// do does operations and returns the inodes of them.
func (w *world) do(v ids.Volume, ops ...meta.Op) (inos []ids.Inode) {
	w.t.Helper()
	for _, r := range w.apply(v, meta.Command{Session: w.session[v], Seq: w.index + 1, Ops: ops}).Ops {
		if r.Err != 0 {
			w.t.Fatal(r.Why)
		}
		inos = append(inos, r.Ino)
	}
	return inos
}

func (w *world) create(in ids.Inode, name string, mode, uid uint32) ids.Inode {
	w.t.Helper()
	return w.do(in.Volume(), meta.Op{Kind: meta.OpCreate, Parent: in, Name: name, Mode: mode, Uid: uid, Gid: uid})[0]
}

// write gives a file so many bytes, behind a hole.
func (w *world) write(ino ids.Inode, n uint32) {
	w.t.Helper()
	w.do(ino.Volume(), meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Off: 1 << 20, Len: n, Block: &ids.BlockName{byte(ino)}}}})
}

func (w *world) look(v ids.Volume, f func(meta.View) error) error {
	if w.session[v] == 0 {
		return errs.Unavailable.Err()
	}
	s := w.db.NewSnapshot()
	defer s.Close()
	return f(meta.NewView(s, multiraft.NewSpace(v.Group())))
}

// failOnce is look, but tries a view first that fails after a number of reads.
func (w *world) failOnce(limit int) func(ids.Volume, func(meta.View) error) error {
	return func(v ids.Volume, f func(meta.View) error) error {
		reads := 0
		failing := remotekv.NewRecorder(func(read func(pebble.Reader) error) error {
			if reads++; reads > limit || w.session[v] == 0 {
				return errs.E(errs.Unavailable, "", "", "the node has failed")
			}
			return read(w.db)
		})
		if err := f(meta.NewView(failing, multiraft.NewSpace(v.Group()))); !errs.Has(err, errs.Unavailable) {
			return err
		}
		return w.look(v, f)
	}
}

// walk says in one line each what is told of a path.
func (w *world) walk(change func(*Walk), paths ...string) (string, error) {
	var out []string
	k := &Walk{Look: w.look, Overhead: func(v ids.Volume) float64 { return 3 - float64(v) }, Depth: Whole, Tell: func(e Entry) error {
		line := fmt.Sprintf("%s %d %d %d", e.Path, e.Files, e.Bytes, e.Disk)
		if e.Compressed {
			line += " at most"
		}
		if e.Problem != nil {
			line += " " + errs.ClassOf(e.Problem).String()
		}
		out = append(out, line)
		return nil
	}}
	change(k)
	var err error
	for _, p := range paths {
		err = errors.Join(err, k.Run(w.t.Context(), p))
	}
	return strings.Join(out, "; "), err
}

func TestWalk(t *testing.T) {
	w := newWorld(t, 0, 1)
	home := w.create(1, "home", dir, 0)
	ana := w.create(home, "ana", dir&^0o055, 10)
	thesis := w.create(ana, "thesis", file, 10)
	w.write(thesis, 1000)
	w.create(ana, "pipe", syscall.S_IFIFO|0o600, 10)
	ben := w.create(home, "ben", dir&^0o011, 11) // others see the names in it, and nothing of the files
	w.write(w.create(ben, "letter", file, 11), 70)
	w.do(0, meta.Op{Kind: meta.OpLink, Ino: thesis, Parent: home, Name: "same"})
	w.do(0, meta.Op{Kind: meta.OpCreate, Parent: 1, Name: "src", Mode: dir, Volume: 1})
	w.write(w.create(ids.Volume(1).Root(), "main.go", file, 0), 5)
	w.do(0, meta.Op{Kind: meta.OpCreate, Parent: 1, Name: "young", Mode: dir, Volume: 2})

	root := func(*Walk) {}
	as := func(uid uint32, more ...func(*Walk)) func(*Walk) {
		return func(k *Walk) {
			k.User = meta.User{UID: uid, GID: uid}
			for _, f := range more {
				f(k)
			}
		}
	}
	depth := func(n int) func(*Walk) { return func(k *Walk) { k.Depth = n } }
	all := func(k *Walk) { k.All = true }
	one := func(k *Walk) { k.One = true }
	for _, c := range []struct {
		what   string
		change func(*Walk)
		paths  []string
		want   string
		class  errs.Class
	}{
		{"a compressed volume", func(k *Walk) { k.Depth, k.Compressed = 1, func(v ids.Volume) bool { return v == 1 } }, []string{"/"},
			"home 6 1070 3210; src 2 5 10 at most; young 0 0 0 unavailable;  9 1075 3220 at most", 0},
		{"everything", root, []string{"/"}, "home/ana 2 0 0; home/ben 2 70 210; home 6 1070 3210; src 2 5 10; young 0 0 0 unavailable;  9 1075 3220", 0},
		{"in all", depth(0), []string{"/"}, "young 0 0 0 unavailable;  9 1075 3220", 0},
		{"the first directories of one volume", func(k *Walk) { depth(1)(k); one(k) }, []string{""}, "home 6 1070 3210;  7 1070 3210", 0},
		{"with files", all, []string{"/home/ana/"}, "pipe 1 0 0; thesis 1 1000 3000;  3 1000 3000", 0},
		{"a file", root, []string{"home/ana/thesis"}, " 1 1000 3000", 0},
		{"two names of one file", root, []string{"home/ana", "home/same"}, " 3 1000 3000;  0 0 0", 0},
		{"another volume", root, []string{"/src"}, " 2 5 10", 0},
		{"a file in it", root, []string{"/src/main.go"}, " 1 5 10", 0},
		{"ana", as(10), []string{"/home"}, "ana 2 0 0; ben 1 0 0 not permitted;  5 1000 3000", 0},
		{"ben", as(11, depth(0)), []string{"/home"}, "ana 1 0 0 not permitted;  5 1070 3210", 0},
		{"ben, in ana's", as(11), []string{"/home/ana/thesis"}, "", errs.Permission},
		{"ben, what ana has not", as(11), []string{"/home/ana/diary"}, "", errs.Permission},
		{"nothing there", root, []string{"/home/eve"}, "", errs.NotFound},
		{"below a file", root, []string{"/home/same/x"}, "", errs.NotDir},
	} {
		got, err := w.walk(c.change, c.paths...)
		if got != c.want || errs.ClassOf(err) != c.class || (err == nil) != (c.class == 0) {
			t.Errorf("%s: %q, %v; want %q", c.what, got, err, c.want)
		}
	}

	// Each view fails after some reads, and the count continues on the next.
	want, _ := w.walk(all, "/")
	for reads := range 40 {
		if got, err := w.walk(func(k *Walk) { all(k); k.Look = w.failOnce(reads) }, "/"); got != want || err != nil {
			t.Errorf("after %d reads: %q, %v; want %q", reads, got, err, want)
		}
	}

	// An access list opens a directory.
	list := []byte{2, 0, 0, 0}
	for _, e := range [][3]byte{{1, 7, 0}, {2, 5, 11}, {4, 0, 0}, {16, 5, 0}, {32, 0, 0}} {
		list = append(list, e[0], 0, e[1], 0, e[2], 0, 0, 0)
	}
	w.do(0, meta.Op{Kind: meta.OpSetXattr, Ino: ana, Name: meta.AccessList, Value: list})
	if got, err := w.walk(as(11), "/home/ana"); got != " 3 1000 3000" || err != nil {
		t.Errorf("with an access list: %q, %v", got, err)
	}
}

// A file moves while the view fails. A sum is still exact, and a listing is exact or says that it is not.
func TestMoveDuringAFailure(t *testing.T) {
	warned := 0
	for reads := range 40 {
		for _, depth := range []int{0, Whole} {
			w := newWorld(t, 0)
			a, _, z := w.create(1, "a", dir, 0), w.create(1, "m", dir, 0), w.create(1, "z", dir, 0)
			linked := w.create(a, "linked", file, 0)
			w.write(linked, 5)
			w.do(0, meta.Op{Kind: meta.OpLink, Ino: linked, Parent: a, Name: "same"})
			w.write(w.create(a, "f", file, 0), 70)
			got, err := w.walk(func(k *Walk) {
				k.Depth, k.Look = depth, func(v ids.Volume, f func(meta.View) error) error {
					return w.failOnce(reads)(v, func(view meta.View) error {
						err := f(view)
						if err != nil {
							w.do(0, meta.Op{Kind: meta.OpRename, Parent: a, Name: "f", ToParent: z, ToName: "f"})
						}
						return err
					})
				}
			}, "/")
			want, _ := w.walk(func(k *Walk) { k.Depth = depth }, "/")
			if depth == Whole && strings.Contains(got, errs.Stale.String()) {
				warned++
			} else if got != want || err != nil {
				t.Errorf("after %d reads: %q, %v; want %q", reads, got, err, want)
			}
		}
	}
	if warned == 0 {
		t.Error("no listing has had the warning")
	}
}

// A directory of several pages, and one that is too deep for any stack.
func TestManyAndDeep(t *testing.T) {
	w := newWorld(t, 0)
	const many = 2*meta.MaxListing + 3
	for i := 0; i < many; i += 1000 {
		var ops []meta.Op
		for j := i; j < min(i+1000, many); j++ {
			ops = append(ops, meta.Op{Kind: meta.OpCreate, Parent: 1, Name: fmt.Sprint((j * 7919) % many), Mode: file})
		}
		w.do(0, ops...)
	}
	deep := ids.RootInode
	for range walk.MaxNesting + 5 {
		deep = w.create(deep, "d", dir, 0)
	}
	got, err := w.walk(func(k *Walk) { k.Depth = 0 }, "/")
	lines := strings.Split(got, "; ")
	if want := fmt.Sprintf(" %d 0 0", 1+many+walk.MaxNesting+1); err != nil || len(lines) != 2 || lines[1] != want || !strings.HasSuffix(lines[0], errs.Loop.String()) {
		t.Errorf("%.80q, %v; want %q", lines, err, want)
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if err := (&Walk{Look: w.look, Overhead: func(ids.Volume) float64 { return 1 }}).Run(over, "/"); !errors.Is(err, context.Canceled) {
		t.Errorf("without time: %v", err)
	}
}

// BenchmarkWalk counts 100,000 files in 400 directories.
func BenchmarkWalk(b *testing.B) {
	w := newWorld(b, 0)
	for d := range 400 {
		in := w.create(1, fmt.Sprint(d), dir, 0)
		ops := slices.Repeat([]meta.Op{{Kind: meta.OpCreate, Parent: in, Mode: file, Time: time.Now().UnixNano()}}, 250)
		for i := range ops {
			ops[i].Name = fmt.Sprintf("some_file_%d.go", i)
		}
		w.do(0, ops...)
	}
	if err := w.db.Flush(); err != nil {
		b.Fatal(err)
	}
	files := 0
	for b.Loop() {
		if _, err := w.walk(func(k *Walk) {
			k.Depth, k.Tell = 0, func(e Entry) error { files += int(e.Files); return nil }
		}, "/"); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(files)/b.Elapsed().Seconds(), "files/s")
}
