package repo

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/zstdcodec"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
)

// tree is a rig whose root volume has files with content below "top", and a model of them.
type tree struct {
	*rig
	random *rand.Rand
	dirs   map[string]ids.Inode
	paths  map[string]*modelFile // below top
	out    string
}

type modelFile struct {
	ino     ids.Inode
	content []byte
	writes  [][]byte // all that was ever written to it
}

func newTree(r *rig, seed uint64) *tree {
	out, err := os.MkdirTemp("/dev/shm", "unum-test") // Extract syncs the whole file system
	if err != nil {
		out = r.TempDir()
	}
	r.Cleanup(func() { os.RemoveAll(out) })
	t := &tree{rig: r, random: rand.New(rand.NewPCG(seed, 1)), paths: map[string]*modelFile{}, out: out}
	t.dirs = map[string]ids.Inode{".": t.create(r.volumes["root"].id.Root(), "top", unix.S_IFDIR|0o755)}
	return t
}

func (t *tree) do(op meta.Op) ids.Inode {
	v := t.volumes["root"]
	v.seq++
	op.Time = 1_800_000_000e9 + int64(v.seq)*1e6 + t.random.Int64N(1e6)
	result := v.apply(meta.Command{Session: v.session, Seq: v.seq, Acked: v.seq, Ops: []meta.Op{op}}).Ops[0]
	if result.Err != 0 {
		t.Fatalf("%+v: %s", op, result.Why)
	}
	return result.Ino
}

func (t *tree) create(dir ids.Inode, name string, mode uint32) ids.Inode {
	return t.do(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: name, Mode: mode, Uid: uint32(os.Getuid()), Gid: uint32(os.Getgid())})
}

// parent returns the directory of a path, which it creates if necessary.
func (t *tree) parent(p string) ids.Inode {
	dir := path.Dir(p)
	if t.dirs[dir] == 0 {
		t.dirs[dir] = t.create(t.dirs["."], dir, unix.S_IFDIR|0o755)
	}
	return t.dirs[dir]
}

// write puts random bytes into a file, which it creates if necessary.
func (t *tree) write(p string, off, size int) {
	if t.paths[p] == nil {
		t.paths[p] = &modelFile{ino: t.create(t.parent(p), path.Base(p), unix.S_IFREG|0o644)}
	}
	f, data := t.paths[p], make([]byte, size)
	for i := range data {
		data[i] = byte(t.random.Uint32())
	}
	name := ids.BlockName(data)
	t.blocks[name] = data
	t.do(meta.Op{Kind: meta.OpWrite, Ino: f.ino, Extents: []meta.Extent{{Off: uint64(off), Len: uint32(size), Block: &name}}})
	f.content, f.writes = append(f.content, make([]byte, max(0, off+size-len(f.content)))...), append(f.writes, data)
	copy(f.content[off:], data)
}

func (t *tree) link(from, to string) {
	t.do(meta.Op{Kind: meta.OpLink, Ino: t.paths[from].ino, Parent: t.parent(to), Name: path.Base(to)})
	t.paths[to] = t.paths[from]
}

func (t *tree) rename(from, to string) {
	t.do(meta.Op{Kind: meta.OpRename, Parent: t.parent(from), Name: path.Base(from), ToParent: t.parent(to), ToName: path.Base(to)})
	t.paths[to] = t.paths[from]
	delete(t.paths, from)
}

// writeUnit is the size and alignment of the writes of changeRandomly, so that no write is stored in pieces.
const writeUnit = 2048

func (t *tree) changeRandomly() {
	fresh := fmt.Sprintf("d%d/f%x", t.random.IntN(5), t.random.Uint32())
	if len(t.paths) < 40 {
		t.write(fresh, 0, writeUnit)
		return
	}
	switch old := slices.Sorted(maps.Keys(t.paths))[t.random.IntN(len(t.paths))]; t.random.IntN(8) {
	case 0:
		t.rename(old, fresh)
	case 1:
		t.link(old, fresh)
	case 2:
		t.do(meta.Op{Kind: meta.OpUnlink, Parent: t.parent(old), Name: path.Base(old)})
		delete(t.paths, old)
	case 3, 4:
		t.write(old, t.random.IntN(4)*writeUnit, writeUnit)
	default:
		t.write(fresh, t.random.IntN(2)*writeUnit, writeUnit)
	}
}

// extract restores a path below top from the latest backup, and returns the files by their paths below that.
func (t *tree) extract(p string) (files map[string][]byte, lost []archive.Loss, err error) {
	b, err := t.Open(t.Context(), "", t.keys)
	if err != nil {
		return nil, nil, err
	}
	defer b.Close()
	i := slices.IndexFunc(b.Volumes, func(v Volume) bool { return v.Name == "root" })
	if i < 0 {
		return nil, nil, b.Unplaced
	}
	chain, err := b.OpenChain(t.Context(), b.Volumes[i])
	if err != nil {
		return nil, nil, err
	}
	to := filepath.Join(t.out, "files")
	defer os.RemoveAll(to)
	lost, err = archive.Extract(t.Context(), to, idmap.Way{}, archive.Selection{Chain: chain, Path: path.Join("top", p)})
	files = map[string][]byte{}
	filepath.WalkDir(to, func(name string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			files[strings.TrimPrefix(name[len(to):], "/")] = must(os.ReadFile(name))
		}
		return nil
	})
	return files, lost, err
}

// harm is what a trial has damaged.
type harm struct {
	objects map[string]bool
	streams map[string][][2]int // by archive: the ranges of the plain stream that may be lost
}

// damage changes a byte of an object, cuts it short or deletes it.
func (t *tree) damage(name string, h *harm) {
	stored := t.object(name)
	from := t.random.IntN(len(stored))
	to := from + 1
	switch t.random.IntN(4) {
	case 0:
		from, to = 0, len(stored)
		check(t.store.Delete(t.Context(), name))
	case 1:
		to = len(stored)
		t.put(name, stored[:from])
	default:
		changed := slices.Clone(stored)
		changed[from] ^= 1 << t.random.IntN(8)
		t.put(name, changed)
	}
	h.objects[name] = true
	dir, base := path.Split(name)
	var p part
	if p.UnmarshalText([]byte(base)) != nil || p.kind.describesArchive() {
		return
	}
	start := p.number * int(t.partSize)
	if len(t.keys) > 0 { // whole chunks are lost, and with the header all of them
		header := int(t.keys.chunkCipher(stored, p.size).start)
		if stored = must(t.keys.decrypt(name, stored)); from < header {
			from, to = 0, len(stored)
		} else {
			from, to = (from-header)/sealedChunkSize*chunkSize, ((to-1-header)/sealedChunkSize+1)*chunkSize
		}
	}
	if p.kind == kindRaw {
		h.streams[dir] = append(h.streams[dir], [2]int{start, start + int(t.partSize)})
		return
	}
	for n := range int(le.Uint32(stored[4:]))/4 - 1 {
		if offsets := stored[skippableSize+4*n:]; int(le.Uint32(offsets)) < to && int(le.Uint32(offsets[4:])) > from {
			h.streams[dir] = append(h.streams[dir], [2]int{start + n*t.frameSize, start + (n+1)*t.frameSize})
		}
	}
}

// touches reports whether anything that was written to a file lies in a damaged range of these plain streams.
func (h *harm) touches(f *modelFile, streams map[string][]byte) bool {
	for dir, ranges := range h.streams {
		for _, data := range f.writes {
			at := bytes.Index(streams[dir], data)
			if at >= 0 && slices.ContainsFunc(ranges, func(r [2]int) bool { return at < r[1] && at+len(data) > r[0] }) {
				return true
			}
		}
	}
	return false
}

// namesSurvive reports whether the damage has left a record of all names: each archive's file index and seal or its data,
// and enough of the small objects. Otherwise a restore cannot know which files the damage has touched.
func (h *harm) namesSurvive(m *Manifest, indexed map[string]bool) bool {
	for name := range h.objects {
		dir, _ := path.Split(name)
		lostIndex := !indexed[dir] || partKind(path.Ext(name)).describesArchive() && h.objects[name+copySuffix]
		if len(h.streams[dir]) > 0 && lostIndex && dir != m.Contents.Dir || name == manifestName(m.ID) && len(h.objects) > 1 {
			return false
		}
	}
	return true
}

// Random bytes and whole objects of a chain are damaged. No restore returns a wrong or outdated byte, and each returns
// all files outside the damage and names the others. The chains have format 2, format 1, or both.
func TestRandomDamage(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Backup)
	for seed := range testenv.Pick[uint64](6, 24, 600) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := newRig(t)
			if seed%2 == 1 {
				r.encrypted()
			}
			newTree(r, seed).tryDamage([]int{0, 1, 3}[seed/2%3], testenv.Pick(12, 30, 30))
		})
	}
}

// tryDamage makes three backups, of which the first ones have format 1, and damages copies of the repository.
func (t *tree) tryDamage(raw, trials int) {
	t.sizes = [2]int{3 * chunkSize, 8 << 10}
	t.insert(t.disk)
	var m *Manifest
	streams, indexed := map[string][]byte{}, map[string]bool{}
	for i := range 3 {
		for range 130 >> i {
			t.changeRandomly()
		}
		t.raw = i < raw
		m = must(t.Create(t.Context(), t.rig, t.options))
		a := *m.chain(0).last()
		streams[a.Dir], indexed[a.Dir] = must(io.ReadAll(must(t.read(t.Context(), a, t.keys)))), !t.raw
	}
	objects := append(t.objects(m.Contents.Dir), manifestName(m.ID), configName)
	for _, a := range m.chain(0).Archives {
		objects = append(objects, t.objects(a.Dir)...)
	}
	good, returned := t.disk, 0
	for trial := range trials {
		t.insert(good.Clone())
		h := &harm{map[string]bool{}, map[string][][2]int{}}
		for _, i := range t.random.Perm(len(objects))[:1+t.random.IntN(1+trial%6)] {
			t.damage(objects[i], h)
		}
		files, lost, err := t.extract("")
		precise := h.namesSurvive(m, indexed) && (len(h.objects) == 1 || len(h.streams[m.Contents.Dir]) == 0)
		if err != nil && (precise || !errs.Has(err, errs.Corrupt)) {
			t.Fatalf("after damage to %v: %v", h.objects, err)
		}
		for p, content := range files {
			if t.paths[p] == nil || !bytes.Equal(content, t.paths[p].content) {
				t.Fatalf("after damage to %v, %s is wrong", h.objects, p)
			}
		}
		for p, f := range t.paths {
			named := slices.ContainsFunc(lost, func(l archive.Loss) bool { return l.Path == p })
			if files[p] == nil && (err == nil && len(lost) == 0 || precise && (!named || !h.touches(f, streams))) || files[p] != nil && named {
				t.Fatalf("after damage to %v: %s is restored: %v, touched: %v, named: %v", h.objects, p, files[p] != nil, h.touches(f, streams), named)
			}
		}
		returned += len(files)
	}
	t.Logf("%d of %d files returned", returned, trials*len(t.paths))
}

// One damaged byte in an encrypted chain of format 1 costs only the files around its chunk.
func TestDamageToFormat1IsContained(t *testing.T) {
	r := newTree(newRig(t).encrypted(), 0)
	r.raw, r.sizes = true, [2]int{partSize, frameSize}
	r.insert(r.disk)
	for i := range 200 {
		r.write(fmt.Sprintf("d%d/%03d", i/50, i), 0, 4096)
	}
	m := must(r.Create(t.Context(), r.rig, r.options))
	damages["altered"](r.rig, r.objects(m.chain(0).last().Dir)[0])
	r.write("new", 0, 100)
	must(r.Create(t.Context(), r.rig, r.options))
	if files, lost, err := r.extract(""); err != nil || len(lost) == 0 || files["new"] == nil || len(files) < 200-chunkSize/4096 {
		t.Errorf("restored %d files, and lost %v: %v", len(files), lost, err)
	}
}

// counting is a store that counts the bytes that are read.
type counting struct {
	dest.Store
	read atomic.Int64
}

func (s *counting) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	data, err := s.Store.Get(ctx, name, limit)
	s.read.Add(int64(len(data)))
	return data, err
}

func (s *counting) GetRange(ctx context.Context, name string, off, size int64) ([]byte, error) {
	data, err := s.Store.GetRange(ctx, name, off, size)
	s.read.Add(int64(len(data)))
	return data, err
}

// The bytes that a restore of one file reads do not grow with the volume. With 100,000 files they are under 1% of the chain.
func TestOneFileReadsLittle(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Backup)
	r, files := newTree(newRig(t).encrypted(), 0), testenv.Pick(3000, 100_000, 100_000)
	r.sizes = [2]int{partSize, frameSize}
	r.insert(r.disk)
	name := func(i int) string { return fmt.Sprintf("%04d/%06d", i/100, i) }
	for i := range files {
		r.write(name(i), 0, 2048)
	}
	r.link(name(7), "link")
	r.write(name(2222), 1<<20, 100)
	must(r.Create(t.Context(), r.rig, r.options))
	r.rename(name(1111), "renamed")
	r.write(name(7), 1000, 100)
	must(r.Create(t.Context(), r.rig, r.options))
	r.write("renamed", 2048, 100)
	var chain int64
	for _, a := range must(r.Create(t.Context(), r.rig, r.options)).chain(0).Archives {
		chain += a.Size
	}
	for _, p := range []string{name(files / 2), name(2222), "link", "renamed"} {
		r.insert(r.disk)
		store := &counting{Store: r.store}
		r.store = store
		got, _, err := r.extract(p)
		t.Logf("%s: read %d of %d bytes", p, store.read.Load(), chain)
		if err != nil || !bytes.Equal(got[""], r.paths[p].content) || store.read.Load() > max(chain/100, 1<<20) {
			t.Errorf("%s is wrong, or too much was read: %v", p, err)
		}
	}
}

// A part that is accepted expands to no more than the format allows. The input is also tried with valid checksums.
func FuzzFrames(f *testing.F) {
	framing := framing{place: "place", frameSize: 1024}
	f.Add(framing.compress(bytes.Repeat([]byte("some text "), 300)), uint32(3000))
	f.Add(zstdcodec.New(zstdcodec.Limits{Size: 4 * frameSize}).Compress(nil, make([]byte, 4*frameSize)), uint32(10))
	f.Fuzz(func(t *testing.T, data []byte, size uint32) {
		if plain, _ := framing.decompress(data); len(plain) > partSize {
			t.Fatalf("expanded to %d bytes", len(plain))
		}
		size = 1 + size%partSize
		if plain, ok := framing.expand(nil, frame{0, int(size), data}); len(plain) > frameSize || ok && len(plain) != min(int(size), framing.frameSize) {
			t.Fatalf("a frame expanded to %d bytes", len(plain))
		}
		if plain, ok := framing.decompress(framing.compress(data)); len(data) > 0 && (!ok || !bytes.Equal(plain, data)) {
			t.Fatal("the part does not survive compression")
		}
		r, p := New(dest.NewDir(disk.NewMem(), "/"), new(rig)), part{size: int64(len(data)), sum: checksum(data), kind: kindCompressed}
		check(r.store.Put(t.Context(), p.String(), data))
		if n, _ := (&stream{t.Context(), r, nil, "", []part{p}, new(streamCache), false}).ReadAt(make([]byte, 100), int64(size)); n > 0 {
			t.Fatal("a part of another place was accepted")
		}
	})
}

// withLargeFile returns a tree whose only file fills several parts.
func withLargeFile(r *rig) *tree {
	t := newTree(r, 0)
	t.write("large", 0, 5*r.sizes[0])
	return t
}

// refusesLargeFile checks that a restore neither returns that file nor keeps quiet about it.
func (t *tree) refusesLargeFile() {
	t.Helper()
	t.insert(t.disk)
	if files, lost, err := t.extract("large"); len(files) > 0 || len(lost) == 0 && !errs.Has(err, errs.Corrupt) {
		t.Errorf("restored %d files (correctly: %v), and lost %v: %v", len(files), bytes.Equal(files[""], t.paths["large"].content), lost, err)
	}
}

// Only frames are tied to their place. Someone without a key must not evade that by declaring a part to be of another kind.
func TestFileIndexRefusesPartsOfOtherKinds(t *testing.T) {
	r := withLargeFile(newRig(t).encrypted())
	a := *must(r.Create(t.Context(), r.rig, r.options)).chain(0).last()
	p := must(r.index(t.Context(), a)).Parts[3]
	forged := p
	forged.kind = kindRaw
	r.put(a.Dir+forged.String(), r.object(a.Dir+p.String()))
	damages["missing"](r.rig, a.Dir+p.String())
	damages["missing"](r.rig, a.Dir+indexName)
	r.refusesLargeFile()
}

// An append-only repository keeps the parts of an interrupted run, which may have had another stream.
func TestLeftoverDoesNotReplaceALostPart(t *testing.T) {
	r := withLargeFile(newRig(t))
	r.options.AppendOnly = true
	r.tamper = func(_ string, stream []byte) io.Reader {
		stream[3*r.sizes[0]+100] ^= 1
		return io.MultiReader(bytes.NewReader(stream[:4*r.sizes[0]]), iotest.ErrReader(errs.Unavailable.Err()))
	}
	r.refused(r.try(), errs.Unavailable, "")
	r.tamper = nil
	m := must(r.Create(t.Context(), r.rig, r.options))
	resumed := m.chain(0).Archives[0]
	r.insert(r.disk)
	damages["missing"](r.rig, manifestName(m.ID))
	if files, lost, err := r.extract("large"); !bytes.Equal(files[""], r.paths["large"].content) {
		t.Fatalf("without the manifest, lost %v: %v", lost, err)
	}
	r.insert(r.disk)
	r.put(manifestName(m.ID), encode(m))
	damages["missing"](r.rig, resumed.Dir+must(r.index(t.Context(), resumed)).Parts[3].String())
	damages["missing"](r.rig, resumed.Dir+indexName)
	r.refusesLargeFile()
}
