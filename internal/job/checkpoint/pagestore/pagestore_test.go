package pagestore

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

var update = flag.Bool("update", false, "write the golden bytes anew")

// memory is one directory, whose changes fail from some one on, as when its node has died.
type memory struct {
	names map[string]*file
	inos  map[ids.Inode]*file
	left  int // changes that are still done; negative: all
}

type file struct {
	meta.Attr
	data   []byte
	xattrs map[string][]byte
}

func newMemory() *memory {
	return &memory{names: map[string]*file{}, inos: map[ids.Inode]*file{}, left: -1}
}

func (m *memory) change(f func() error) error {
	if m.left == 0 {
		return errs.Unavailable.Err()
	}
	m.left--
	return f()
}

func (m *memory) Lookup(_ context.Context, _ ids.Inode, name string) (meta.Attr, error) {
	f := m.names[name]
	if f == nil {
		return meta.Attr{}, errs.NotFound.Err()
	}
	f.Size = uint64(len(f.data))
	return f.Attr, nil
}

func (m *memory) List(context.Context, ids.Inode) ([]string, error) {
	return slices.Sorted(maps.Keys(m.names)), nil
}

func (m *memory) Create(_ context.Context, _ ids.Inode, name string, mode, _, _ uint32) (meta.Attr, error) {
	f := &file{Attr: meta.Attr{Ino: ids.Inode(len(m.inos) + 2), Mode: syscall.S_IFREG | mode}, xattrs: map[string][]byte{}}
	return f.Attr, m.change(func() error {
		if m.names[name] != nil {
			return errs.Exists.Err()
		}
		m.names[name], m.inos[f.Ino] = f, f
		return nil
	})
}

func (m *memory) ReadAt(_ context.Context, ino ids.Inode, p []byte, off int64) (int, error) {
	return copy(p, m.inos[ino].data[off:]), nil
}

func (m *memory) WriteAt(_ context.Context, ino ids.Inode, p []byte, off int64) error {
	return m.change(func() error {
		f := m.inos[ino]
		f.data, f.Mtime = append(f.data[:off], p...), f.Mtime+1
		return nil
	})
}

func (m *memory) Remove(_ context.Context, _ ids.Inode, name string) error {
	return m.change(func() error {
		delete(m.names, name)
		return nil
	})
}

func (m *memory) Rename(_ context.Context, _ ids.Inode, name string, _ ids.Inode, to string) error {
	return m.change(func() error {
		m.names[to] = m.names[name]
		delete(m.names, name)
		return nil
	})
}

func (m *memory) GetXattr(_ context.Context, ino ids.Inode, name string) ([]byte, error) {
	if v, ok := m.inos[ino].xattrs[name]; ok {
		return v, nil
	}
	return nil, errs.NoData.Err()
}

func (m *memory) SetXattr(_ context.Context, ino ids.Inode, name string, value []byte, onlyNew bool) error {
	return m.change(func() error {
		if _, has := m.inos[ino].xattrs[name]; has && onlyNew {
			return errs.Exists.Err()
		}
		m.inos[ino].xattrs[name] = value
		return nil
	})
}

const job = 41

func secure(context.Context) error { return nil }

func save(t *testing.T, m *memory, images ...[]byte) (*Manifest, error) {
	w, err := Begin(t.Context(), m, 1, job)
	if err != nil {
		return nil, err
	}
	defer w.Abort(t.Context())
	for i, b := range images {
		if err := w.Add(t.Context(), fmt.Sprint(i), bytes.NewReader(b), int64(len(b))); err != nil {
			return nil, err
		}
	}
	made := &Manifest{Number: w.Last() + 1}
	return made, w.Commit(t.Context(), made, secure)
}

func load(t *testing.T, m *memory) (images [][]byte, err error) {
	c, err := Open(t.Context(), m, 1)
	for i := 0; err == nil && i < len(c.Images); i++ {
		var b bytes.Buffer
		err = c.Copy(t.Context(), &b, &c.Images[i])
		images = append(images, b.Bytes())
	}
	return images, err
}

func random(rng *rand.Rand, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return b
}

// TestSeries changes, grows and shrinks memory at random. Each checkpoint gives what it was given, and all together
// cost what has changed.
func TestSeries(t *testing.T) {
	for seed := range uint64(4) {
		rng, m := rand.New(rand.NewPCG(seed, 0)), newMemory()
		mem := random(rng, 600*pageSize)
		changed, added := int64(len(mem)), int64(0)
		for round := range 50 {
			images := [][]byte{mem, random(rng, rng.IntN(2*pageSize)), nil, make([]byte, 3*pageSize+1)}
			made, err := save(t, m, images...)
			got, lerr := load(t, m)
			if err != nil || lerr != nil || !slices.EqualFunc(got, images, bytes.Equal) {
				t.Fatalf("seed %d, round %d: not what was saved: %v, %v", seed, round, err, lerr)
			}
			size, stored := made.Size()
			if added += made.Added; stored > 3*size || len(m.names) != len(made.Packs)+2 || len(made.Packs) > maxPacks+1 {
				t.Fatalf("seed %d, round %d: %d bytes in %d packs and %d files, for %d", seed, round, stored, len(made.Packs), len(m.names), size)
			}
			for range 4 {
				at, fresh := rng.IntN(len(mem)/pageSize-8)*pageSize, random(rng, rng.IntN(8)*pageSize)
				mem = slices.Concat(mem[:at], fresh, mem[at+rng.IntN(8)*pageSize:])
				changed += int64(len(fresh)) + pageSize/2
			}
		}
		if added > 2*changed {
			t.Errorf("seed %d: %d bytes were written, %d have changed", seed, added, changed)
		}
	}
}

// TestWriterDies has the writer die at each change. There is the old checkpoint or the new, and the next one tidies up.
func TestWriterDies(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	old, next := random(rng, 9*pageSize), random(rng, (2*batch+1)*pageSize)
	for k := 0; ; k++ {
		m := newMemory()
		if _, err := save(t, m, old); err != nil {
			t.Fatal(err)
		}
		m.left = k
		_, failed := save(t, m, next)
		m.left = -1
		if got, err := load(t, m); err != nil || !bytes.Equal(got[0], next) && (failed == nil || !bytes.Equal(got[0], old)) {
			t.Fatalf("after %d changes: neither the old nor the new: %v", k, err)
		}
		if _, err := save(t, m, old); err != nil || len(m.names) != 3 {
			t.Fatalf("after %d changes the next leaves %d files: %v", k, len(m.names), err)
		}
		if failed == nil {
			return
		}
	}
}

// TestDamage changes bytes all over a checkpoint. Each is found, and the next checkpoint does not build on it.
func TestDamage(t *testing.T) {
	image := random(rand.New(rand.NewPCG(2, 0)), 3*pageSize)
	for _, kind := range []string{manifestName, kindPack} {
		for at := 0; ; at += 23 {
			m := newMemory()
			save(t, m, image)
			names, _ := m.List(t.Context(), 1)
			f := m.names[names[slices.IndexFunc(names, func(n string) bool { return strings.HasPrefix(n, kind) })]]
			if at >= len(f.data) {
				break
			}
			f.data[at]++
			f.Mtime++
			if _, err := load(t, m); !errs.Has(err, errs.Corrupt) {
				t.Fatalf("byte %d of %s: %v", at, kind, err)
			}
			save(t, m, image)
			if got, err := load(t, m); err != nil || !bytes.Equal(got[0], image) {
				t.Fatalf("byte %d of %s: the next one: %v", at, kind, err)
			}
		}
	}
}

func TestOthersFilesStay(t *testing.T) {
	m := newMemory()
	m.Create(t.Context(), 1, manifestName, 0o644, 0, 0)
	if _, err := Begin(t.Context(), m, 1, job); !errs.Has(err, errs.NotEmpty) {
		t.Errorf("somebody's file of that name: %v", err)
	}
	m = newMemory()
	save(t, m, nil)
	if _, err := Begin(t.Context(), m, 1, job+1); !errs.Has(err, errs.Exists) {
		t.Errorf("another job's checkpoint: %v", err)
	}
}

func TestClaim(t *testing.T) {
	m := newMemory()
	runs := map[ids.Job]bool{}
	claim := func(id ids.Job) error {
		return Claim(t.Context(), m, 1, job, id, func(id ids.Job) error {
			if runs[id] {
				return errs.Busy.Err()
			}
			return nil
		})
	}
	for i, step := range []struct {
		runs, claims ids.Job
		gets         bool
	}{{job, 50, false}, {0, 50, true}, {50, 51, false}, {50, 50, true}, {0, 51, true}, {51, 52, false}} {
		runs = map[ids.Job]bool{step.runs: true}
		if err := claim(step.claims); (err == nil) != step.gets {
			t.Errorf("step %d: %v", i, err)
		}
	}
}

var sample = Manifest{Job: job, UID: 1000, Number: 2, Time: 1e18, Node: 3, Asked: true, State: []byte("state"), Log: 77, LogName: "undo-41-0", Added: 4128,
	Images: []Image{{"pages-1.img", 2*pageSize + 1, run{place{1, 0}, 1}.append(run{place{0, 5}, 2}.append(nil))}},
	Packs:  []pack{{"pages-41-1", 7, 2, sum{1}, 5}, {"pages-41-2", 1, 1, sum{2}, 6}}}

func TestManifestIsGolden(t *testing.T) {
	const golden = "testdata/manifest-1"
	if *update {
		os.WriteFile(golden, sample.encode(), 0o644)
	}
	b, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	if m, err := decode(b); err != nil || fmt.Sprint(*m) != fmt.Sprint(sample) || !bytes.Equal(sample.encode(), b) {
		t.Errorf("%+v, %v", m, err)
	}
}

func FuzzManifest(f *testing.F) {
	f.Add(sample.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := decode(b)
		if err != nil {
			return
		}
		if again, err := decode(m.encode()); err != nil || !bytes.Equal(again.encode(), m.encode()) {
			t.Errorf("it does not come back: %v", err)
		}
	})
}
