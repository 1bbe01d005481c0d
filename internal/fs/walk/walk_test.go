package walk

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/remotekv"
	"github.com/unum-os/unum/internal/fs/meta"
)

var space = multiraft.NewSpace(ids.RootGroup)

// volume is a root volume whose commands are applied at once.
type volume struct {
	t       *testing.T
	db      *pebble.DB
	index   uint64
	session ids.Session
	dirs    []ids.Inode
}

func (v *volume) apply(c meta.Command) *meta.Results {
	v.index++
	c.Rules = meta.Rules
	b := v.db.NewIndexedBatch()
	res := new(meta.Machine).ApplyTo(b, space, v.index, wire.MustMarshal(c))
	if err := b.Commit(pebble.NoSync); err != nil || res.Err != 0 {
		v.t.Fatal(res.Why, err)
	}
	return res
}

// try does an operation, which may be refused.
func (v *volume) try(op meta.Op) meta.Result {
	return v.apply(meta.Command{Session: v.session, Seq: v.index + 1, Ops: []meta.Op{op}}).Ops[0]
}

// randomVolume has files, directories, private directories and mount points.
func randomVolume(t *testing.T, rng *rand.Rand) *volume {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	v := &volume{t: t, db: db, dirs: []ids.Inode{ids.RootInode}}
	v.session = v.apply(meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session
	for i := range 60 {
		op := meta.Op{Kind: meta.OpCreate, Parent: v.dirs[rng.IntN(len(v.dirs))], Name: fmt.Sprint(rng.IntN(100), "-", i), Mode: syscall.S_IFDIR | 0o755}
		switch kind := rng.IntN(10); {
		case kind < 5:
			op.Mode = syscall.S_IFREG
		case kind == 5:
			op.Mode = syscall.S_IFDIR | 0o700
		case kind == 6:
			op.Volume = ids.Volume(1 + i)
		}
		if r := v.try(op); op.Mode&1 != 0 && op.Volume == 0 {
			v.dirs = append(v.dirs, r.Ino)
		}
	}
	return v
}

// view fails after a number of reads.
func (v *volume) view(reads int) meta.View {
	return meta.NewView(remotekv.NewRecorder(func(read func(pebble.Reader) error) error {
		if reads--; reads < 0 {
			return errs.E(errs.Unavailable, "", "", "the node has failed")
		}
		return read(v.db)
	}), space)
}

func newWalk(byName bool, visits *[]string) *Walk {
	return &Walk{User: meta.User{UID: 7, GID: 7}, MaxDepth: math.MaxUint32, Attrs: true, ByName: byName,
		Visit: func(f File) error {
			*visits = append(*visits, fmt.Sprint(f.Path(), " ", f.Depth, f.Attr.Ino, f.Problem != nil))
			return nil
		},
		Mount: func(s Start) error { *visits = append(*visits, fmt.Sprint(s.Path, " ", s.Volume)); return nil }}
}

// interrupt runs a walk until a read fails, and sends its position to another. ended says that it had none left.
func (v *volume) interrupt(byName bool, reads int, visits *[]string) (next *Walk, ended bool) {
	w, next := newWalk(byName, visits), newWalk(byName, visits)
	err := w.Run(v.t.Context(), v.view(reads))
	if err != nil && !errs.Has(err, errs.Unavailable) || wire.Unmarshal(wire.MustMarshal(w.At), &next.At) != nil {
		v.t.Fatal(err)
	}
	return next, err == nil
}

func (v *volume) finish(w *Walk) {
	if err := w.Run(v.t.Context(), v.view(math.MaxInt)); err != nil {
		v.t.Fatal(err)
	}
}

func TestContinuesAfterAnyRead(t *testing.T) {
	for seed := range uint64(4) {
		v, byName := randomVolume(t, rand.New(rand.NewPCG(seed, 0))), seed%2 == 0
		var want []string
		if v.finish(newWalk(byName, &want)); len(want) != 61 {
			t.Fatalf("%d visits: %q", len(want), want)
		}
		for reads, ended := 0, false; !ended; reads++ {
			var got []string
			var next *Walk
			next, ended = v.interrupt(byName, reads, &got)
			if v.finish(next); !slices.Equal(got, want) {
				t.Fatalf("seed %d, after %d reads:\n%q, want\n%q", seed, reads, got, want)
			}
		}
	}
}

// The directory in which a walk has stopped is gone when it continues. All others are still visited once.
func TestContinuesOnALaterState(t *testing.T) {
	moved := 0
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 1))
		v, byName := randomVolume(t, rng), seed%2 == 0
		var want, got []string
		v.finish(newWalk(byName, &want))
		next, _ := v.interrupt(byName, rng.IntN(150), &got)
		dirs := next.At.Dirs
		if len(dirs) < 2 {
			continue
		}
		i := 1 + rng.IntN(len(dirs)-1)
		if v.try(meta.Op{Kind: meta.OpRename, Parent: dirs[i-1].Ino, Name: dirs[i].Name, ToParent: v.dirs[rng.IntN(len(v.dirs))], ToName: "moved"}).Err != 0 {
			continue
		}
		moved++
		affected := func(visit string) bool {
			path, _, _ := strings.Cut(visit, " ")
			return slices.ContainsFunc(strings.Split(path, "/"), func(name string) bool { return name == "moved" || name == dirs[i].Name })
		}
		want = slices.DeleteFunc(want, affected)
		next.At.Dirs = slices.Clone(dirs)
		if v.finish(next); !slices.Equal(slices.DeleteFunc(got, affected), want) {
			t.Fatalf("seed %d:\n%q, want\n%q", seed, got, want)
		}
	}
	if moved < 10 {
		t.Errorf("only %d directories were moved", moved)
	}
}

// A walk that continues after a move gives the result of the later state, or else Unchanged says that it may not.
func TestUnchangedNoticesMoves(t *testing.T) {
	outcomes := map[bool]int{}
	for seed := range uint64(80) {
		rng := rand.New(rand.NewPCG(seed, 2))
		v, byName := randomVolume(t, rng), seed%2 == 0
		var want, got []string
		next, _ := v.interrupt(byName, rng.IntN(150), &got)
		if same, err := next.Unchanged(t.Context(), v.view(math.MaxInt)); !same || err != nil {
			t.Fatalf("seed %d, without a change: %v, %v", seed, same, err)
		}
		dir := v.dirs[rng.IntN(len(v.dirs))]
		if names, _ := v.view(math.MaxInt).ReadDir(dir, "", 100); len(names) > 0 {
			v.try(meta.Op{Kind: meta.OpRename, Parent: dir, Name: names[rng.IntN(len(names))].Name, ToParent: v.dirs[rng.IntN(len(v.dirs))], ToName: "moved"})
		}
		v.finish(newWalk(byName, &want))
		same, err := next.Unchanged(t.Context(), v.view(math.MaxInt))
		if prefix := slices.Equal(got, want[:len(got)]); err != nil || same != prefix {
			t.Fatalf("seed %d: %v, %v after\n%q of\n%q", seed, same, err, got, want)
		}
		if v.finish(next); same && !slices.Equal(got, want) {
			t.Fatalf("seed %d:\n%q, want\n%q", seed, got, want)
		}
		outcomes[same]++
	}
	if min(outcomes[true], outcomes[false]) < 10 {
		t.Errorf("too few of one outcome: %v", outcomes)
	}
}
