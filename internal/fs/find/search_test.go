package find

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/walk"
)

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}

// volume is a root volume whose commands are applied at once.
type volume struct {
	t       testing.TB
	db      *pebble.DB
	index   uint64
	session ids.Session
}

var space = multiraft.NewSpace(ids.Volume(0).Group())

func newVolume(t testing.TB) *volume {
	db, err := pebble.Open("", &pebble.Options{FS: vfs.NewMem(), FormatMajorVersion: pebble.FormatNewest, Logger: quiet{}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	v := &volume{t: t, db: db}
	v.session = v.apply(meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session
	return v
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

// do returns the inode of the last operation.
func (v *volume) do(ops ...meta.Op) (ino ids.Inode) {
	for _, r := range v.apply(meta.Command{Session: v.session, Seq: v.index + 1, Ops: ops}).Ops {
		if ino = r.Ino; r.Err != 0 {
			v.t.Fatal(r.Why)
		}
	}
	return ino
}

// results is a Sink that fails at a number of matches, unless that is 0.
type results struct {
	paths    []string
	problems []error
	failAt   int
	at       *walk.Position
}

func (r *results) Match(m Match)                  { r.paths = append(r.paths, m.Path) }
func (r *results) Volume(walk.Start)              {}
func (r *results) Unreadable(_ string, why error) { r.problems = append(r.problems, why) }

func (r *results) Reached(at *walk.Position) error {
	if r.at = at; r.failAt > 0 && len(r.paths) == r.failAt {
		return io.ErrClosedPipe
	}
	return nil
}

func TestContinuedSearchReportsMoves(t *testing.T) {
	for _, c := range []struct {
		from, name, to string
		want           []string
		problems       []error
	}{
		{"a", "1.go", "c", []string{"a/1.go", "b/2.go", "c/1.go"}, []error{walk.ErrChanged}},
		{"b", "2.go", "", []string{"a/1.go"}, []error{walk.ErrChanged}},
		{"b", "2.go", "c", []string{"a/1.go", "c/2.go"}, nil},
		{"a", "0.txt", "c", []string{"a/1.go", "b/2.go"}, nil},
	} {
		v, dirs := newVolume(t), map[string]ids.Inode{"": ids.RootInode}
		for _, name := range []string{"a", "b", "c"} {
			dirs[name] = v.do(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: name, Mode: syscall.S_IFDIR | 0o755})
		}
		for name, dir := range map[string]string{"0.txt": "a", "1.go": "a", "2.go": "b"} {
			v.do(meta.Op{Kind: meta.OpCreate, Parent: dirs[dir], Name: name, Mode: syscall.S_IFREG})
		}
		s, got := &Search{Query: Query{Names: []Pattern{{Text: "*.go"}}, MaxDepth: math.MaxUint32}}, &results{failAt: 1}
		if err := s.Run(t.Context(), meta.NewView(v.db, space), got); !errors.Is(err, io.ErrClosedPipe) {
			t.Fatal(err)
		}
		v.do(meta.Op{Kind: meta.OpRename, Parent: dirs[c.from], Name: c.name, ToParent: dirs[c.to], ToName: c.name})
		s.After, got.failAt = *got.at, 0
		if err := s.Run(t.Context(), meta.NewView(v.db, space), got); err != nil || !slices.Equal(got.paths, c.want) || !slices.Equal(got.problems, c.problems) {
			t.Errorf("%s to %q: %q, %v, %v", c.name, c.to, got.paths, got.problems, err)
		}
	}
}

// BenchmarkSearch searches 100,000 files in 400 directories.
func BenchmarkSearch(b *testing.B) {
	const dirs, each = 400, 250
	v := newVolume(b)
	for d := range dirs {
		in := v.do(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: fmt.Sprint(d), Mode: syscall.S_IFDIR | 0o755})
		ops := make([]meta.Op, each)
		for i := range ops {
			ops[i] = meta.Op{Kind: meta.OpCreate, Parent: in, Name: fmt.Sprintf("some_file_%d.go", i), Mode: syscall.S_IFREG | 0o644, Time: time.Now().UnixNano()}
		}
		v.do(ops...)
	}
	if err := v.db.Compact(b.Context(), []byte{0}, []byte{0xff}, false); err != nil {
		b.Fatal(err)
	}
	for name, q := range map[string]Query{
		"name": {Names: []Pattern{{Text: "*.txt"}}},
		"size": {Types: TypeBit(syscall.S_IFREG), Size: &Range{1 << 20, math.MaxInt64}},
	} {
		b.Run(name, func(b *testing.B) {
			q.MaxDepth = math.MaxUint32
			for b.ReportAllocs(); b.Loop(); {
				if err := (&Search{Query: q}).Run(b.Context(), meta.NewView(v.db, space), &results{}); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(b.Elapsed())/float64(b.N*dirs*each), "ns/file")
		})
	}
}
