package archive

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
)

// tars are the documented commands. GNU tar remarks on hdrcharset, which it does not need.
var tars = [][]string{
	{"tar", "--xattrs", "--xattrs-include=*", "--acls", "--warning=no-unknown-keyword", "--warning=no-timestamp", "-xpf"},
	{"bsdtar", "--acls", "--xattrs", "-xpf"},
}

// extract runs a tar on a backup, which must succeed silently, and returns the directory.
func extract(t *testing.T, tar []string, locale string, backup []byte) string {
	t.Helper()
	testenv.Program(t, tar[0])
	dir := plain(t)
	cmd := exec.Command(tar[0], append(tar[1:len(tar):len(tar)], "-", "-C", dir)...)
	cmd.Stdin, cmd.Env = bytes.NewReader(backup), append(os.Environ(), "LC_ALL="+locale)
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		t.Fatalf("%s: %v: %s", tar[0], err, out)
	}
	return dir
}

// extracts checks that both tars and the receiver make the files of a snapshot.
func (w *world) extracts(t *testing.T, s meta.Snapshot) {
	t.Helper()
	backup, dir := w.send(s, nil), plain(t)
	if err := receive(t.Context(), bytes.NewReader(backup), dir); err != nil {
		t.Fatal(err)
	}
	w.compare("receive", s, dir)
	for _, tar := range tars {
		for _, locale := range []string{"C", "C.UTF-8"} {
			want, got := w.wanted(s), found(t, extract(t, tar, locale, backup))
			for p, x := range want {
				if strings.HasPrefix(x.what, "14") && x.what[5] != ' ' { // S_IFSOCK: no tar makes sockets
					delete(want, p)
				} else if y, ok := got[p]; ok && tar[0] == "bsdtar" {
					want[p], got[p] = bsdtarLimits(x, y, p == "")
				}
			}
			w.same(tar[0]+" in locale "+locale, want, got)
		}
	}
}

// bsdtarLimits takes out of a comparison what bsdtar gets wrong in GNU tar's own archives too.
func bsdtarLimits(want, got seen, root bool) (seen, seen) {
	for name, value := range want.xattrs { // it does not decode names
		if coded := escape.Replace(name); coded != name && got.xattrs[coded] == value {
			got.xattrs[name] = value
			delete(got.xattrs, coded)
		}
	}
	// It adds the fraction of a time before 1970, and does not set the time of the directory that it works in.
	if root || strings.Contains(want.what, " at -") {
		want.what, _, _ = strings.Cut(want.what, " at ")
		got.what, _, _ = strings.Cut(got.what, " at ")
	}
	return want, got
}

func TestTarsExtractRandomVolumes(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			w, r, inos := newWorld(t), rand.New(rand.NewPCG(seed, 2)), []ids.Inode{vol.Root()}
			for range 1500 {
				w.change(r, &inos)
			}
			w.extracts(t, w.snapshot("one"))
		})
	}
}

func TestTarsExtractOddFiles(t *testing.T) {
	w, r, root := newWorld(t), rand.New(rand.NewPCG(1, 3)), vol.Root()
	story(w)
	create := func(dir ids.Inode, name string, mode uint32) ids.Inode {
		return w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: name, Mode: mode})
	}
	sparse := func(dir ids.Inode, name string, size uint64, parts ...part) ids.Inode {
		f := create(dir, name, unix.S_IFREG|0o600)
		op := meta.Op{Kind: meta.OpWrite, Ino: f, Size: size}
		for _, p := range parts {
			op.Extents = append(op.Extents, w.block(p.off, int(p.len)))
		}
		w.op(op)
		return f
	}
	sparse(root, "a", 0, part{0, 7}, part{100000, 510})
	sparse(root, "b", 0, part{0, 7}, part{100000, 7}, part{200000, 7}, part{300000, 7}, part{400000, 7})
	sparse(root, "only a hole", 100001)
	sparse(root, "ends in its last unit", 10100, part{10000, 1})
	sparse(root, "small holes", 3000, part{1, 1}, part{511, 2}, part{1025, 1}, part{2047, 1})
	for _, name := range []string{"\xe9", "\u00e9", "e\u0301", "\n", "\\", "c:"} { // Latin-1, and both normal forms
		f := sparse(root, name, 9000, part{5000, 1})
		w.op(meta.Op{Kind: meta.OpLink, Ino: f, Parent: root, Name: strings.Repeat(name, 80)})
		f = sparse(root, strings.Repeat(name, 70)+strings.Repeat("x", 40), 0, part{0, 1})
		w.op(meta.Op{Kind: meta.OpLink, Ino: f, Parent: root, Name: "\xff" + name})
		w.op(meta.Op{Kind: meta.OpCreate, Parent: root, Name: "to " + name, Mode: unix.S_IFLNK | 0o777, Target: strings.Repeat(name, 120)})
	}
	cut := create(root, strings.Repeat("d", 99), unix.S_IFDIR|0o755) // the header's name ends with a slash
	sparse(cut, "dense", 0, part{0, 5})
	f := sparse(cut, "sparse", 9000, part{0, 5})
	for _, name := range []string{"user.100%", "user.empty"} {
		w.op(meta.Op{Kind: meta.OpSetXattr, Ino: f, Name: name, Value: []byte(name[:strings.Count(name, "%")])})
	}

	shared := create(root, "shared", unix.S_IFDIR|0o2770)
	create(shared, "without an ACL", unix.S_IFREG|0o640)
	create(create(shared, "also without", unix.S_IFDIR|0o750), "file", unix.S_IFREG|0o640)
	w.op(meta.Op{Kind: meta.OpSetXattr, Ino: shared, Name: meta.DefaultList, Value: acl(r)})
	w.op(meta.Op{Kind: meta.OpSetXattr, Ino: create(shared, "with one", unix.S_IFREG|0o600), Name: meta.AccessList, Value: acl(r)})

	for i := range 300 { // several notes in a row
		create(cut, fmt.Sprintf("many %0200d", i), unix.S_IFSOCK|0o755)
	}
	socket := create(cut, "socket", unix.S_IFSOCK|0o755)
	w.op(meta.Op{Kind: meta.OpLink, Ino: socket, Parent: shared, Name: "socket"})
	w.op(meta.Op{Kind: meta.OpLink, Ino: socket, Parent: root, Name: "\xff\xff the last entry"})
	s := w.snapshot("odd")
	w.extracts(t, s)
	noNotesInARow(t, w.send(s, nil))
}

// noNotesInARow checks what libarchive demands from version 3.7.5 on.
func noNotesInARow(t *testing.T, backup []byte) {
	t.Helper()
	in := NewReader(bytes.NewReader(backup))
	_, err := in.Next()
	for noted := true; in.open && err == nil; {
		var it item
		if it, err = in.next(); noted && it.file == nil {
			t.Fatalf("two notes in a row before byte %d", in.at)
		}
		noted = it.file == nil
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Of an incremental backup both tars extract the new files, however many notes they have to skip.
func TestTarsSkipSteps(t *testing.T) {
	w := newWorld(t)
	_, two := story(w)
	big := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "big", Mode: unix.S_IFREG | 0o644})
	w.op(meta.Op{Kind: meta.OpWrite, Ino: big, Extents: []meta.Extent{w.block(0, 10)}})
	three := w.snapshot("three")
	for i := range uint64(40) {
		w.op(meta.Op{Kind: meta.OpWrite, Ino: big, Extents: []meta.Extent{w.block(10+i*maxNote, maxNote)}})
	}
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: vol.Root(), Name: "new"})
	w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "newer", Mode: unix.S_IFREG | 0o644})
	four := w.snapshot("four")
	changes := w.send(four, &three)
	noNotesInARow(t, changes)
	for _, tar := range tars {
		if got := found(t, extract(t, tar, "C", changes)); len(got) != 2 || got["newer"].what != w.wanted(four)["newer"].what {
			t.Errorf("%s extracts %v", tar[0], got)
		}
	}
	dir := plain(t)
	for _, b := range [][]byte{w.send(two, nil), w.send(three, &two), changes} {
		if err := receive(t.Context(), bytes.NewReader(b), dir); err != nil {
			t.Fatal(err)
		}
	}
	w.compare("receive", four, dir)
}

// A sparse file with more than 8 GiB of data has two sizes in records. The archive is sparse itself, and only listed.
func TestTarsListHugeSparseFile(t *testing.T) {
	archive, err := os.Create(filepath.Join(t.TempDir(), "archive"))
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	const data = 9 << 30
	w := newWriter(archive)
	if _, err := w.file(&File{Path: "image", Mode: unix.S_IFREG, Size: 1 << 40}, []part{{unit, data}, {1 << 40, 0}}); err != nil {
		t.Fatal(err)
	}
	if _, err := archive.Seek(data, io.SeekCurrent); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(append(headers(&File{Path: "next", Mode: unix.S_IFREG}, 0, false), make([]byte, 2*unit)...)); err != nil {
		t.Fatal(err)
	}
	for _, tar := range tars {
		testenv.Program(t, tar[0])
		out, err := exec.Command(tar[0], "-tvf", archive.Name()).CombinedOutput()
		if err != nil || !bytes.Contains(out, []byte(" 1099511627776 ")) || !bytes.HasSuffix(out, []byte(" next\n")) {
			t.Errorf("%s: %v: %s", tar[0], err, out)
		}
	}
}

// Rolling a volume back fills the ends of holes with zeros; that is no change.
func TestZerosEqualHoles(t *testing.T) {
	w := newWorld(t)
	f := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "f", Mode: unix.S_IFREG | 0o644})
	with := func(name string, data ...byte) meta.Snapshot {
		w.op(meta.Op{Kind: meta.OpSetAttr, Ino: f, Mask: meta.SetSize})
		w.op(meta.Op{Kind: meta.OpWrite, Ino: f, Size: 9, Extents: []meta.Extent{{Len: uint32(len(data)), Data: data}}})
		w.op(meta.Op{Kind: meta.OpSetAttr, Ino: f, Mask: meta.SetMtime, Mtime: 1})
		return w.snapshot(name)
	}
	hole, zeros, other, again := with("hole", 1), with("zeros", 1, 0, 0), with("other", 1, 0, 2), with("again", 1)
	for _, c := range []struct {
		then, now meta.Snapshot
		want      bool
	}{{hole, zeros, false}, {zeros, again, false}, {hole, other, true}, {other, again, true}} {
		if _, differs, err := Differ(t.Context(), w.source(), c.then, c.now); err != nil || differs != c.want {
			t.Errorf("%s and %s differ: %v, %v", c.then.Name, c.now.Name, differs, err)
		}
	}
}
