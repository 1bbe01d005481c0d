package archive

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/remotekv"
	"github.com/unum-os/unum/internal/fs/meta"
)

// failing returns a view that fails after a number of reads, as that of another node does when it dies.
func failing(r pebble.Reader, reads int) meta.View {
	return meta.NewView(remotekv.NewRecorder(func(read func(pebble.Reader) error) error {
		if reads--; reads < 0 {
			return errs.E(errs.Unavailable, "", "", "the node has failed")
		}
		return read(r)
	}), space{})
}

// sameAfterFailures checks that failed views change no backup, and no comparison. reads is called for each look.
func (w *world) sameAfterFailures(then, now meta.Snapshot, reads func() int) {
	w.t.Helper()
	results := func() (all [][]byte) {
		full, changes := w.send(then, nil), w.send(now, &then)
		dir := plain(w.t)
		path, found := w.unexplained(nil, then, outlined(w.t, full, dir))
		later, foundLater := w.unexplained(&then, now, outlined(w.t, changes, dir))
		differing, differs, err := Differ(w.t.Context(), w.source(), then, now)
		return [][]byte{full, changes, fmt.Append(nil, path, found, later, foundLater, differing, differs, err)}
	}
	want := results()
	w.reads = reads
	defer func() { w.reads = nil }()
	for i, got := range results() {
		if !bytes.Equal(got, want[i]) {
			w.t.Fatalf("result %d has %d bytes, want %d: %.200q", i, len(got), len(want[i]), got)
		}
	}
}

func TestFailedViewsAreRepeated(t *testing.T) {
	r, w, inos := rand.New(rand.NewPCG(1, 3)), newWorld(t), []ids.Inode{vol.Root()}
	then := w.snapshot("first")
	for round := range 8 {
		for range 50 {
			w.change(r, &inos)
		}
		now := w.snapshot(fmt.Sprint(round))
		w.sameAfterFailures(then, now, func() int { return r.IntN(60) })
		then = now
	}
}

// A failure between a directory and its ancestors must not hide a change below them.
func TestFailedViewBelowUnchangedDirectories(t *testing.T) {
	w, dir := newWorld(t), vol.Root()
	for range 4 {
		dir = w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: "d", Mode: unix.S_IFDIR | 0o755})
	}
	then := w.snapshot("then")
	w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: "new", Mode: unix.S_IFREG | 0o644})
	now := w.snapshot("now")
	for reads := range 40 {
		w.sameAfterFailures(then, now, func() int { return reads })
	}
}

// A failure after a page of names was listed must not skip that page.
func TestFailedViewInALargeDirectory(t *testing.T) {
	w := newWorld(t)
	file := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "file", Mode: unix.S_IFREG | 0o644})
	for i := range pageNames + 5 {
		w.op(meta.Op{Kind: meta.OpLink, Ino: file, Parent: vol.Root(), Name: fmt.Sprint(i)})
	}
	then := w.snapshot("then")
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: vol.Root(), Name: "1"})
	w.sameAfterFailures(then, w.snapshot("now"), func() int { return pageNames + 100 })
}
