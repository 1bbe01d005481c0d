package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

// replica is a real volume that Updates write.
type replica struct {
	t     testing.TB
	node  *sharefstest.Node
	root  ids.Inode
	saved Position
}

func newReplica(t testing.TB) *replica {
	c := sharefstest.NewCluster(t, 1)
	return &replica{t: t, node: c.Nodes[0], root: c.AddVolume(sharefstest.Root, "mirror").Inode}
}

func (m *replica) apply(stream []byte, foreign bool, save func(Position) error) error {
	r := NewReader(bytes.NewReader(stream))
	h, err := r.Next()
	if err != nil {
		return err
	}
	u := Update{Files: m.node.Files, Volume: m.root.Volume(), Aside: "aside", At: m.saved, Foreign: foreign, Save: save}
	return u.Apply(context.Background(), r, h)
}

func (m *replica) save(at Position) error { m.saved = at; return nil }

func (m *replica) files() map[string]seen {
	ctx, files, out, first := context.Background(), m.node.Files, map[string]seen{}, map[ids.Inode]string{}
	var failed []error
	var walk func(a meta.Attr, path string)
	walk = func(a meta.Attr, path string) {
		first[a.Ino] = cmp.Or(first[a.Ino], path)
		x, target := seen{same: first[a.Ino], xattrs: map[string]string{}}, ""
		names, err := files.ListXattr(ctx, a.Ino)
		for _, name := range names {
			value, err := files.GetXattr(ctx, a.Ino, name)
			x.xattrs[name], failed = string(value), append(failed, err)
		}
		switch names, failed = nil, append(failed, err); a.Mode & unix.S_IFMT {
		case unix.S_IFREG:
			x.data = make([]byte, a.Size)
			_, err = files.ReadAt(ctx, a.Ino, x.data, 0)
		case unix.S_IFLNK:
			target, err = files.Readlink(ctx, a.Ino)
		case unix.S_IFDIR:
			names, err = files.List(ctx, a.Ino)
		}
		x.what = fmt.Sprintf("%o %d:%d rdev %x size %d to %q at %d", a.Mode, a.Uid, a.Gid, a.Rdev, len(x.data), target, a.Mtime)
		out[path], failed = x, append(failed, err)
		for _, name := range names {
			child, err := files.Lookup(ctx, a.Ino, name)
			failed = append(failed, err)
			walk(child, join(path, name))
		}
	}
	failed = append(failed, m.node.Client.Settle(ctx))
	a, err := files.Stat(ctx, m.root)
	if walk(a, ""); errors.Join(append(failed, err)...) != nil {
		m.t.Fatal(errors.Join(append(failed, err)...))
	}
	return out
}

func (w *world) sendFrom(at Position, now meta.Snapshot, since *meta.Snapshot) []byte {
	var b bytes.Buffer
	src := w.source()
	src.From = &at
	if err := Send(context.Background(), &b, src, now, since); err != nil {
		w.t.Fatal(err)
	}
	return b.Bytes()
}

// One bit of a stream is wrong. The update fails, and a repetition repairs what it has written.
func TestDamagedUpdates(t *testing.T) {
	first := testenv.Seed(t)
	for seed := range uint64(testenv.Pick(2, 8, 100)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r, w, m := rand.New(rand.NewPCG(first, seed)), newWorld(t), newReplica(t)
			inos := []ids.Inode{vol.Root()}
			for round := range 8 {
				for range r.IntN(30) {
					w.change(r, &inos)
				}
				s := w.snapshot(fmt.Sprint(round))
				stream := w.sendFrom(Position{}, s, nil)
				damaged, at := bytes.Clone(stream), r.IntN(sumAt(t, stream))
				damaged[at] ^= 1 << r.IntN(8)
				discard := func(Position) error { return nil }
				if m.apply(damaged, true, discard) == nil {
					t.Fatalf("round %d: a wrong byte at %d of %d was accepted", round, at, len(stream))
				}
				if err := m.apply(stream, false, discard); err != nil {
					t.Fatalf("round %d: %v", round, err)
				}
				w.same(fmt.Sprint("round ", round), w.wanted(s), m.files())
			}
		})
	}
}

// Streams end anywhere, and half of the attempts crash, so that the next repeats what they have done.
func TestInterruptedUpdates(t *testing.T) {
	first := testenv.Seed(t)
	for seed := range uint64(testenv.Pick(3, 12, 400)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r, w, m := rand.New(rand.NewPCG(first, seed)), newWorld(t), newReplica(t)
			inos := []ids.Inode{vol.Root()}
			var since *meta.Snapshot
			for round := range 8 {
				for range r.IntN(60) {
					w.change(r, &inos)
				}
				s := w.snapshot(fmt.Sprint(round))
				if m.saved = (Position{}); r.IntN(6) == 0 {
					since = nil
				}
				for range r.IntN(4) {
					stream, crashes := w.sendFrom(m.saved, s, since), r.IntN(2) == 0
					err := m.apply(stream[:min(len(stream), unit+r.IntN(len(stream)*5/4))], false, func(at Position) error {
						if crashes && m.saved.Path != "" {
							return nil
						}
						return m.save(at)
					})
					if err != nil && !strings.Contains(err.Error(), "ends too early") {
						t.Fatalf("round %d, from %+v: %v", round, m.saved, err)
					}
				}
				if err := m.apply(w.sendFrom(m.saved, s, since), false, m.save); err != nil {
					t.Fatalf("round %d, from %+v: %v", round, m.saved, err)
				}
				w.same(fmt.Sprint("round ", round), w.wanted(s), m.files())
				since = &s
			}
		})
	}
}

func TestUpdateResumesInsideAFile(t *testing.T) {
	const pieces, size = 48, 128 << 10
	w, m := newWorld(t), newReplica(t)
	dir := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "dir", Mode: unix.S_IFDIR | 0o755})
	file := w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: "disk", Mode: unix.S_IFREG | 0o644})
	w.op(meta.Op{Kind: meta.OpLink, Ino: file, Parent: dir, Name: "link"})
	var since *meta.Snapshot
	for round := range 2 {
		for i := range uint64(pieces) {
			w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Size: (i + 2) * size, Extents: []meta.Extent{w.block(i*size, size-round)}})
		}
		s := w.snapshot(fmt.Sprint(round))
		m.saved = Position{}
		stream := w.sendFrom(m.saved, s, since)
		for range 2 {
			if m.apply(stream[:len(stream)/2], false, m.save) == nil {
				t.Fatal("half a stream was accepted")
			}
			stream = w.sendFrom(m.saved, s, since)
		}
		if err := m.apply(stream, false, m.save); err != nil || len(stream) > pieces*size/2 {
			t.Fatalf("the rest has %d bytes: %v", len(stream), err)
		}
		w.same("resumed", w.wanted(s), m.files())
		since = &s
	}
}

// invented returns a valid stream with any entries.
func invented(files ...*File) []byte {
	var b bytes.Buffer
	w := newWriter(&b)
	w.top = headers(&File{Mode: unix.S_IFDIR | 0o755}, 0, false)
	w.note(note{Head: &Head{Version: version}})
	for _, f := range files {
		w.file(f, nil)
	}
	w.end()
	return b.Bytes()
}

func TestForeignUpdateGrantsNothing(t *testing.T) {
	m := newReplica(t)
	forget := func(Position) error { return nil }
	attrs := []Xattr{{meta.Capabilities, []byte("x")}, {"trusted.overlay.redirect", []byte("/")}, {"user.kept", []byte("1")}}
	if err := m.apply(invented(&File{Path: "disk", Mode: unix.S_IFBLK | 0o666, Rdev: 0x801}, &File{Path: "sh", Mode: unix.S_IFREG | 0o6755, Xattrs: attrs}), true, forget); err != nil {
		t.Fatal(err)
	}
	if got := m.files(); !strings.HasPrefix(got["sh"].what, "100755 ") || fmt.Sprint(got["sh"].xattrs) != "map[user.kept:1]" || !strings.Contains(got["disk"].what, "rdev 0 ") {
		t.Errorf("the mirror has %v", got)
	}
	up := &File{Path: "up", Mode: unix.S_IFLNK | 0o777, Target: ".."}
	for _, f := range []File{{Path: "../x"}, {Path: "/x"}, {Path: "up/x"}, {Path: "up"}, {Path: "x", link: "../mirror"}, {Path: "x", link: "up/mirror"}} {
		f.Mode = unix.S_IFREG | 0o644
		err := m.apply(invented(up, &f), true, forget)
		if outside, _ := m.node.Files.List(t.Context(), ids.RootInode); err == nil || len(outside) != 1 {
			t.Errorf("%+v: %v; the root volume has %q", f, err, outside)
		}
	}
}

func TestForeignWriteEndsEarlierPrivileges(t *testing.T) {
	w, m := newWorld(t), newReplica(t)
	file := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "su", Mode: unix.S_IFREG | 0o4755})
	own := w.snapshot("own")
	if err := m.apply(w.sendFrom(Position{}, own, nil), false, func(Position) error { return nil }); err != nil || !strings.HasPrefix(m.files()["su"].what, "104755 ") {
		t.Fatal(err, m.files())
	}
	w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Size: 1 << 18, Extents: []meta.Extent{w.block(0, 1<<17), w.block(1<<17, 1<<17)}})
	stream := w.sendFrom(Position{}, w.snapshot("foreign"), &own)
	m.apply(stream[:len(stream)*3/4], true, m.save)
	if got := m.files()["su"]; len(got.data) == 0 || !strings.HasPrefix(got.what, "100") {
		t.Error(got.what)
	}
}
